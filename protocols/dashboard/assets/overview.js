// Overview: health in one sentence, the nodes, rates, what happened.

import { ask, bytes, clock, count, h, micros, plural, rate, text } from "./dom.js";
import { chart } from "./chart.js";
import { healthCard } from "./health.js";
import { live, watch } from "./live.js";
import { memberTable } from "./members.js";
import { upkeep } from "./upkeep.js";
import { panel, poll, task } from "./view.js";

const TILES = [
  ["Reads", (x) => [rate(x.rates.gets), " /s"]],
  ["Writes", (x) => [rate(x.rates.changes), " /s"]],
  ["Latency p50", (x) => [micros(x.rates.p50), ""]],
  ["Latency p99", (x) => [micros(x.rates.p99), ""]],
  ["Aborts, conflicts", (x) => [rate(x.rates.refused), " /s"]],
  ["Failures", (x) => [rate(x.rates.failed), " /s"]],
  ["Under-replicated", (x) => [count(x.inside.partitions_under_replicated), ` of ${count(x.inside.partitions)}`]],
  ["Data, all copies", (x) => stored(x.members)],
];

const isIn = (m) => m.state === "alive" || m.state === "leaving";

/** The sum falls when a node goes down, so it then says what it has counted. */
function stored(members) {
  const up = members.filter(isIn), isAnyDown = members.some((m) => m.state === "suspected" || m.state === "dead");
  return [bytes(up.reduce((sum, m) => sum + m.data_bytes, 0)), isAnyDown ? ` on ${plural(up.length, "live node")}` : ""];
}

export function overview() {
  const health = healthCard(), nodes = memberTable(), chores = upkeep();
  const values = TILES.map(([name]) => {
    const number = h("span"), unit = h("small");
    return { number, unit, element: h("dl", { class: "tile" }, h("dt", {}, name), h("dd", {}, number, unit)) };
  });
  const feed = h("ol", { class: "feed", "aria-label": "Events, newest first", tabindex: "0" });
  const operations = chart("Operations per second", [["reads", "gets"], ["writes", "changes"]], rate);
  const latency = chart("Latency", [["p50", "p50"], ["p99", "p99"]], micros);
  const charts = [operations, latency].map((c) => panel(c.element));

  function update(what) {
    const state = live.state;
    if (state && what !== "feed") {
      health.update(state);
      nodes.update(state);
      chores.update(state.status);
      TILES.forEach(([, of], i) => {
        const [number, unit] = of(state);
        text(values[i].number, number);
        text(values[i].unit, unit);
      });
    }
    if (what === "feed" || what === "all") {
      const items = live.feed.slice().reverse().map((e) => h("li", {},
        h("time", { datetime: new Date(e.at).toISOString() }, clock(e.at)), h("span", { class: e.tone }, e.text)));
      feed.replaceChildren(...(items.length ? items : [h("li", { class: "soft" }, "No events yet.")]));
    }
  }

  function refresh(history) {
    charts.forEach((c) => c.show(history));
    if (history.points) {
      operations.update(history.points);
      latency.update(history.points);
    }
  }

  update("all");
  const stop = watch(update);
  const polling = task();
  polling.start((signal) => poll(signal, () => (live.isRefused ? {} : ask("history")), refresh, 5000));
  const element = h("div", {}, health.element, nodes.element, h("div", { class: "tiles eight" }, values.map((v) => v.element)),
    h("div", { class: "grid two" },
      h("div", {}, h("section", { class: "card" }, h("h2", {}, "Operations per second, all nodes"), charts[0].element),
        h("section", { class: "card" }, h("h2", {}, "Latency, slowest node"), charts[1].element)),
      h("div", {}, chores.element, h("section", { class: "card" }, h("h2", {}, "Notes"), health.notes),
        h("section", { class: "card" }, h("h2", {}, "Events seen by this node"), feed))));
  return { element, close: () => { stop(); polling.stop(); } };
}
overview.title = "Overview";
