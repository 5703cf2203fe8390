// Benchmark: a short load on the ring, where the node allows it.

import { ask, count, during, errorBox, h, micros, patchRows, plural, rate, scroll, table, text } from "./dom.js";
import { chart } from "./chart.js";
import { panel } from "./view.js";

const FIELDS = [
  ["seconds", "Seconds", 10, 1, 60], ["clients", "Concurrent clients", 16, 1, 128], ["keys", "Keys", 1000, 1, 10000],
  ["value_bytes", "Value size (bytes)", 128, 0, 65536], ["reads_percent", "Reads (%)", 50, 0, 100],
];
const SPAN_MIN = 3000;
const PHASES = { prepares: "Writing keys…", runs: "Running", clears: "Deleting keys…" };

function off() {
  return h("section", { class: "card stack" }, h("h2", {}, "Disabled on this node"),
    h("p", {}, "A benchmark puts load on the whole ring, so it is off by default. To enable it, start the node with"),
    h("pre", { class: "value", tabindex: "0" }, "kvnode --allow-bench"),
    h("p", {}, "or with ", h("code", {}, "KVNODE_ALLOW_BENCH=true"), " in its environment. The command line needs no such setting: ",
      h("code", {}, `kvnode bench --endpoint ${location.host}`), "."));
}

export function bench() {
  const inputs = FIELDS.map(([name, label, value, min, max]) => {
    const input = h("input", { id: `bench-${name}`, type: "number", required: true, min, max, value });
    return { name, input, element: h("div", {}, h("label", { for: input.id }, label), input) };
  });
  const start = h("button", { class: "main", type: "submit" }, "Start");
  const stop = h("button", { type: "button", onclick: () => ask("bench/stop", {}).then(told) }, "Stop");
  const trouble = h("div", { "aria-live": "polite" });
  const now = h("p", { role: "status" });
  const done = h("progress", { max: 1, "aria-label": "Progress" });
  const operations = chart("Operations per second", [["reads", "gets"], ["writes", "changes"]], rate, SPAN_MIN);
  const latency = chart("Latency", [["p50", "p50"], ["p99", "p99"]], micros, SPAN_MIN);
  const t = table("Result", [["Operations"], ["Completed", "num"], ["Per second", "num"], ["p50", "num"], ["p90", "num"], ["p99", "num"], ["Max", "num"], ["Failed", "num"]]);
  const form = h("form", {
    class: "card stack",
    onsubmit: (e) => {
      e.preventDefault();
      during(form, trouble, "Starting…", async () => {
        const asked = Object.fromEntries(inputs.map((i) => [i.name, i.input.valueAsNumber]));
        await told(await ask("bench/start", asked));
      });
    },
  }, h("div", { class: "fields" }, inputs.map((i) => i.element)), h("div", { class: "row" }, start, stop), trouble);
  const result = h("div", { hidden: true }, h("section", { class: "card" }, now, done, scroll(t, "Result")),
    h("div", { class: "grid two" }, h("section", { class: "card" }, h("h2", {}, "Operations per second"), operations.element),
      h("section", { class: "card" }, h("h2", {}, "Latency"), latency.element)));
  const body = h("div");
  const view = panel(body);
  let timer = 0, isClosed = false;

  function told(answer) {
    trouble.replaceChildren(...(answer.error ? [errorBox(answer.error)] : []));
    return refresh();
  }

  function update(run) {
    const isOver = !run || run.phase === "ended";
    start.disabled = !isOver;
    stop.disabled = isOver || run.is_stopped;
    result.hidden = !run;
    if (!run) return;
    const { asked } = run;
    const word = isOver ? (run.trouble ? "Ended early" : run.is_stopped ? "Stopped" : "Done") : PHASES[run.phase];
    text(now, `${word}: ${plural(asked.clients, "client")} through ${plural(run.nodes, "node")}, ${plural(asked.keys, "key")} ` +
      `with values of ${plural(asked.value_bytes, "byte")}, ${run.seconds.toFixed(0)} of ${asked.seconds} s.`);
    done.hidden = isOver;
    done.value = Math.min(1, run.seconds / asked.seconds);
    if (run.trouble) trouble.replaceChildren(h("div", { class: "said bad", role: "alert" }, run.trouble));
    patchRows(t.body, ["reads", "writes"].map((name) => {
      const x = run[name];
      const numbers = [count(x.done), rate(x.per_second), ...[x.p50, x.p90, x.p99, x.max].map(micros)];
      return {
        key: name,
        cells: [name, ...numbers.map((n) => ({ text: n, cls: "num" })), { text: count(x.failed), cls: "num", title: x.first_error ?? "" }],
      };
    }));
    operations.update(run.points);
    latency.update(run.points);
  }

  async function refresh() {
    clearTimeout(timer);
    const answer = await ask("bench");
    if (isClosed) return;
    const isRunning = answer.run && answer.run.phase !== "ended";
    timer = setTimeout(refresh, isRunning ? 500 : 3000);
    if (!view.show(answer)) return;
    if (!body.firstChild) body.replaceChildren(...(answer.allowed ? [form, result] : [off()]));
    update(answer.run);
  }

  refresh();
  const element = h("div", {}, h("div", { class: "card" }, h("h1", {}, "Benchmark"),
    h("p", { class: "soft" }, "Reads and writes temporary keys through several nodes for up to a minute, shows throughput and latency, and deletes the keys. ",
      "The ring keeps serving other clients, with higher latency.")), view.element);
  return { element, close: () => { isClosed = true; clearTimeout(timer); } };
}
bench.title = "Benchmark";
