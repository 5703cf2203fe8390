// Transactions: the latest of all nodes with their phases and why they were not committed, hot keys and watchers.

import { ask, clock, count, h, micros, patchRows, plural, rate, s, scroll, shown as readable, span, table, text } from "./dom.js";
import { href, remember } from "./route.js";
import { transact } from "./transact.js";
import { panel } from "./view.js";

const ENDS = {
  committed: ["committed", "good"], failed: ["not committed", "note"], conflict: ["conflict", "note"],
  not_done: ["not applied", "bad"], unknown: ["unknown", "bad"],
};
const PHASES = ["read", "install", "open", "lock", "validate", "decide", "look_up", "pause"];
/** None is green, which would look like success in a transaction that has failed. */
const PHASE_COLOURS = ["k0", "k9", "k2", "k3", "k4", "k5", "k6", "k7"];
const BAR = 140;

const TILES = [
  ["Recent", (all) => all.length],
  ["Committed", (all) => all.filter((t) => t.end === "committed").length],
  ["Aborted by conflicts", (all) => all.filter((t) => t.end === "conflict").length],
  ["Retries", (all) => all.reduce((sum, t) => sum + t.conflicts, 0)],
  ["Median latency", (all) => micros(all.map((t) => t.took).sort((a, b) => a - b)[Math.floor(all.length / 2)])],
  ["Watchers of plain keys", (_, watchers) => count(watchers.plain)],
  ["Watchers of collections", (_, watchers) => count(watchers.collections)],
  ["Highest lag of a watcher of every change", (_, watchers) => span(Math.floor(watchers.lag_ms / 1000))],
  ["Watches ended by missed changes", (_, watchers) => count(watchers.lost)],
  ["Collections listed again after a gap", (_, watchers) => count(watchers.gaps)],
];

/** Each phase with how long it took. */
const spans = (t) => t.phases.map((p, i) => ({
  name: p.name.replace("_", " "), kind: PHASES.indexOf(p.name), took: (t.phases[i + 1]?.after ?? t.took) - p.after,
}));

/** The phases as a bar, and as words for those who do not see it. */
function phases(t) {
  const all = spans(t), total = Math.max(1, t.took);
  let x = 0;
  const bars = all.map((p) => {
    const width = Math.max(1, p.took / total * BAR);
    const bar = s("rect", { x, y: 0, width, height: 8, class: PHASE_COLOURS[p.kind] });
    x += width;
    return bar;
  });
  return h("div", {}, s("svg", { class: "bar-of", viewBox: `0 0 ${Math.max(BAR, x)} 8`, preserveAspectRatio: "none", "aria-hidden": "true" }, bars),
    h("span", { class: "small soft" }, all.map((p) => `${p.name} ${micros(p.took)}`).join(", ")));
}

/** What a transaction did with its plain keys, or with those of its collection. */
function operationsOf(t) {
  const part = (isWritten) => t.keys.filter((k) => k.written === isWritten).map((k) => readable(k.key));
  const [written, read] = [part(true), part(false)];
  const said = [];
  if (written.length) said.push(`writes ${written.join(", ")}`);
  if (read.length) said.push(`reads ${read.join(", ")}`);
  const rest = t.keys_count - t.keys.length;
  if (rest > 0) said.push(`and ${plural(rest, "more key")}`);
  return said.join("; ");
}

const collectionLink = (name) => h("a", { href: href("keys", { collection: name }) }, readable(name));

function keysCell(t) {
  const plain = operationsOf(t), part = t.collection;
  if (!part) return { text: plain || "none", cls: "wrap" };
  const inside = operationsOf(part) || "checks a lock, a lease or a condition";
  return { text: plain, cls: "wrap", mark: t.number, make: () => h("div", {}, plain && h("div", {}, plain), "in ", collectionLink(part.name), `: ${inside}`) };
}

function why(t) {
  const inside = (t.collection?.conflict_keys ?? []).map((key) => `${key} in ${t.collection.name}`);
  const keys = [...t.conflict_keys, ...inside].map(readable);
  const met = keys.length ? `${t.reason ? ": " : "contention on "}${keys.join(", ")}` : "";
  return `${readable(t.reason)}${met}` || "–";
}

export function transactions(params) {
  const which = h("select", { id: "which" }, h("option", { value: "" }, "all"), h("option", { value: "troubled", selected: params.show === "troubled" }, "conflicts and failures"));
  const tiles = TILES.map(([name]) => {
    const number = h("span");
    return { number, element: h("dl", { class: "tile" }, h("dt", {}, name), h("dd", {}, number)) };
  });
  const list = table("Transactions, newest first",
    [["Ended"], ["Node"], ["Outcome"], ["Latency", "num"], ["Attempts", "num"], ["Phases"], ["Keys"], ["Reason"]]);
  const hot = table("Hot keys", [["Key"], ["Collection"], ["Operations /s", "num"], ["Conflicts /min", "num"], ["Gateways"]]);
  const empty = h("p", { class: "empty" }, "No transaction has ended yet.");
  const cold = h("p", { class: "empty" }, "No keys are in use.");
  let shown = [], watchers = { plain: 0, collections: 0, lag_ms: 0, lost: 0, gaps: 0 };

  function update() {
    TILES.forEach(([, of], i) => text(tiles[i].number, of(shown, watchers)));
    const chosen = which.value ? shown.filter((t) => t.end !== "committed" || t.conflicts) : shown;
    empty.hidden = chosen.length > 0;
    patchRows(list.body, chosen.map((t) => {
      const [word, badge] = ENDS[t.end] ?? [t.end, "x"];
      return {
        key: `${t.node} ${t.number}`,
        cells: [
          clock(t.at), t.overlay_address, { text: word, badge }, { text: micros(t.took), cls: "num" },
          { text: t.conflicts + 1, cls: "num" }, { text: "", cls: "wide", make: () => phases(t), mark: t.number },
          keysCell(t), { text: why(t), cls: "wrap" },
        ],
      };
    }));
  }

  async function refresh() {
    const answer = await ask("transactions");
    if (!view.show(answer)) return;
    shown = answer.transactions;
    watchers = { ...answer.watchers, ...answer.change_watches };
    update();
    cold.hidden = answer.hot_keys.length > 0;
    patchRows(hot.body, answer.hot_keys.map((k) => ({
      key: JSON.stringify([k.collection, k.key]),
      cells: [{ text: readable(k.key), cls: "wrap mono" },
        k.collection === null ? { text: "plain key", cls: "soft" } : { text: readable(k.collection), cls: "wrap mono", href: href("keys", { collection: k.collection }) },
        { text: rate(k.operations), cls: "num" },
        { text: count(Math.round(k.conflicts)), cls: "num" }, { text: plural(k.nodes.length, "node"), title: k.nodes.join(", ") }],
    })));
  }

  which.addEventListener("change", () => { remember({ show: which.value }); update(); });
  refresh();
  const timer = setInterval(refresh, 1000);
  const legend = h("div", { class: "legend" }, PHASES.map((p, i) => h("span", {}, h("i", { class: PHASE_COLOURS[i] }), p.replace("_", " "))));
  const view = panel(h("div", { class: "tiles" }, tiles.map((t) => t.element)),
    h("section", { class: "card" }, h("h2", {}, "Recent transactions"), legend, scroll(list, "Transactions", " tall"), empty),
    h("section", { class: "card" }, h("h2", {}, "Hot keys"), h("p", { class: "soft small" },
      "The keys with the most operations or conflicts in about the last minute (estimated)."), scroll(hot, "Hot keys", " tall"), cold));
  const element = h("div", {}, h("div", { class: "card row" },
    h("div", { class: "grow" }, h("h1", {}, "Transactions"),
      h("p", { class: "soft" }, "Transactions of this node's clients appear as they finish, and those of other nodes a few seconds later. " +
        "Single edits of a collection, and those of etcd's API, appear only among the hot keys.")),
    h("div", {}, h("label", { for: "which" }, "Show"), which)),
  view.element, transact());
  return { element, close: () => clearInterval(timer) };
}
transactions.title = "Transactions";
