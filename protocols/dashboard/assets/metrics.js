// Metrics: the last hour of all nodes, added up or one by one.

import { ask, bytes, h, micros, rate, text } from "./dom.js";
import { chart, whole } from "./chart.js";
import { remember } from "./route.js";
import { panel } from "./view.js";

const CHARTS = [
  ["Operations per second", [["reads", "gets"], ["writes", "changes"]], rate],
  ["Latency (slowest node)", [["p50", "p50"], ["p99", "p99"]], (us) => (us === null ? "–" : micros(Math.round(us)))],
  ["Conflicts and failed operations per second", [["conflicts", "refused", "k7"], ["failed", "failed", "k-bad"]], rate],
  ["Bytes sent between nodes per second", [["sent", "sent"]], bytes],
  ["Data in memory, counting all replicas", [["data", "data"], ["with history", "bytes", "k7"]], bytes],
  ["CPU, in cores", [["cores", "cpu"]], (cores) => (cores === null ? "–" : String(Number(cores.toPrecision(2))))],
  ["Size of the data directory", [["bytes", "disk"]], bytes],
  ["Keys stored, counting all replicas", [["keys", "keys"]], whole],
  ["Tolerated node failures (lowest reported)", [["nodes", "tolerated"]], whole],
];

export function metrics(params) {
  const choice = h("select", { id: "of-node" }, h("option", { value: "" }, "Sum of all nodes"),
    params.node && h("option", { value: params.node, selected: true }, params.node));
  const charts = CHARTS.map(([title, series, unit]) => ({ title, ...chart(title, series, unit) }));
  const view = panel(h("div", { class: "grid two" }, charts.map((c) => h("section", { class: "card" }, h("h2", {}, c.title), c.element))));

  async function refresh() {
    const history = await ask(choice.value ? `history?node=${encodeURIComponent(choice.value)}` : "history");
    if (!view.show(history)) return;
    for (const c of charts) c.update(history.points);
    for (const n of history.nodes) {
      const option = [...choice.options].find((o) => o.value === n.node) ?? choice.appendChild(h("option", { value: n.node }));
      text(option, `${n.overlay_address} (${n.node})`);
    }
  }

  choice.addEventListener("change", () => { remember({ node: choice.value }); refresh(); });
  refresh();
  const timer = setInterval(refresh, 5000);
  const element = h("div", {}, h("div", { class: "card row" },
    h("div", { class: "grow" }, h("h1", {}, "The last hour"),
      h("p", { class: "soft" }, "Each node keeps an hour of its own and the other nodes' metrics, including nodes that are gone. " +
        "For longer retention, have Prometheus scrape ", h("a", { href: "/metrics" }, "/metrics"), ".")),
    h("div", {}, h("label", { for: "of-node" }, "Show"), choice)),
  view.element);
  return { element, close: () => clearInterval(timer) };
}
metrics.title = "Metrics";
