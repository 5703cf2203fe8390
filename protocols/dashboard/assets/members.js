// The overview's table of nodes: the state of each, and its use of memory, disk and CPU.

import { brief } from "./chord.js";
import { DATA_MEANS, bytes, count, h, isGone, patchRows, scroll, span, stateCell, table, text } from "./dom.js";
import { href } from "./route.js";

/** A larger ring shows only its first rows, until the reader asks for all. */
const ROWS_MAX = 10;
const NEARLY_FULL = 0.85, FULL = 0.95;
/** A node reports more free space than this for a file system without a size. */
const UNLIMITED_BYTES = 2 ** 62;
const ADDRESSES = new Intl.Collator("en", { numeric: true });

/** @typedef {{words: string, part?: number}} Usage `part` is missing if there is no limit, or no figure. */

/** @type {(member: object) => Usage} */
function data({ kind, resources: used, data_bytes: size, bytes_max: limit }) {
  if (kind === "gateway") return { words: "holds no data" };
  const max = used?.data_bytes_max ?? limit;
  return max ? { words: `${bytes(size)} of ${bytes(max)}`, part: size / max } : { words: bytes(size) };
}

/** @type {(member: object) => Usage} */
function disk({ kind, resources: used }) {
  if (kind !== "durable") return { words: "none" };
  if (!used) return { words: "not reported" };
  const { disk_used_bytes: size, disk_free_bytes: free } = used;
  return free >= UNLIMITED_BYTES ? { words: bytes(size) } : { words: `${bytes(size)} of ${bytes(size + free)}`, part: size / (size + free || 1) };
}

/** @type {(member: object) => Usage} */
function cpu({ resources: used }) {
  if (!used) return { words: "not reported" };
  const cores = used.cpu_millicores / 1000;
  return { words: `${cores.toFixed(2)} of ${used.cores} ${used.cores === 1 ? "core" : "cores"}`, part: cores / used.cores };
}

/** @type {(usage: Usage) => object} */
function meterCell({ words, part }) {
  if (part === undefined) return { text: words, cls: "soft usage" };
  const percent = Math.min(100, Math.round(100 * part)), tone = part >= FULL ? "bad" : part >= NEARLY_FULL ? "note" : "";
  const make = () => h("div", { class: `meter ${tone}` }, h("b", {}, `${percent} %`), " ", h("span", { class: "soft" }, words.replace(/ (?!of )/g, "\u00a0")),
    h("progress", { class: tone, max: 100, value: percent, "aria-hidden": "true" }));
  return { text: words, cls: "quota usage", mark: `${percent} ${tone}`, make };
}

/** The members that respond or are missed, each with its usage and how urgently it needs attention. @type {(state: object) => object[]} */
function listed({ members, health }) {
  const missing = new Map(health.missing.map((m) => [m.node, { ...m, state: "dead", problems: [] }]));
  const known = members.filter((m) => missing.has(m.node) || m.is_self || !(isGone(m) || m.state === "suspected"));
  return [...new Map([...missing, ...known.map((m) => [m.node, m])]).values()].map((m) => {
    const isMissing = missing.has(m.node), usage = [data, disk, cpu].map((of) => (isMissing ? { words: "" } : of(m)));
    const isTroubled = m.state !== "alive" || m.problems.length > 0 || usage.slice(0, 2).some(({ part }) => part >= NEARLY_FULL);
    return { ...m, usage, isMissing, urgency: isMissing ? 2 : Number(isTroubled) };
  });
}

/** @type {(node: object, status: object) => object} */
function row(m, status) {
  const name = brief(m.overlay_address), notes = [m.zone && `zone ${m.zone}`, m.is_self && "this node"].filter(Boolean).join(", ");
  const make = () => h("span", {}, h("a", { href: href("metrics", { node: m.node }) }, name), " ", h("span", { class: "soft small notes" }, notes));
  const state = m.is_self && status.phase !== "member" ? { text: status.phase, badge: "note" } : stateCell(m);
  const usage = m.usage.map(meterCell);
  if (m.isMissing && m.heard_ago_milliseconds) usage[0] = { text: `silent for ${span(Math.floor(m.heard_ago_milliseconds / 1000))}`, cls: "soft wide action" };
  return {
    key: m.node,
    cells: [{ text: name, mark: notes, title: m.node, make }, state, ...usage,
      { text: m.isMissing ? "" : count(m.keys), cls: "num minor" }, { text: m.version ?? "", cls: "soft minor" }],
  };
}

/** Each column with its class, and the figure by which it sorts, highest first. Ties are sorted by address. */
const COLUMNS = [
  ["Node", "", () => 0], ["State", "", (m) => m.urgency],
  ...["Data", "Disk", "CPU"].map((name, i) => [name, "usage", (m) => m.usage[i].part ?? -1]),
  ["Keys", "num minor", (m) => m.keys ?? -1], ["Version", "minor"],
];

/** @type {() => {element: Element, update: (state: object) => void}} */
export function memberTable() {
  const list = table("Nodes", COLUMNS.map(([name, cls]) => [name, cls]));
  const more = h("button", { type: "button", class: "slim", onclick: () => { showsAll = !showsAll; update(latest); } });
  const summary = h("span", { class: "soft small grow" }), footer = h("div", { class: "pager", hidden: true }, summary, more);
  let latest = null, order = 1, showsAll = false;
  COLUMNS.forEach(([name, , figure], i) => {
    if (figure) list.head.children[i].replaceChildren(h("button", { type: "button", onclick: () => { order = i; update(latest); } }, name));
  });

  function update(state) {
    latest = state;
    const figure = COLUMNS[order][2];
    const all = listed(state).sort((a, b) => figure(b) - figure(a) || ADDRESSES.compare(a.overlay_address, b.overlay_address));
    patchRows(list.body, (showsAll ? all : all.slice(0, ROWS_MAX)).map((m) => row(m, state.status)));
    [...list.head.children].forEach((th, i) => th.setAttribute("aria-sort", i !== order ? "none" : i ? "descending" : "ascending"));
    const rest = all.slice(ROWS_MAX), troubled = rest.filter((m) => m.urgency).length;
    footer.hidden = !rest.length;
    list.element.classList.toggle("sorts", rest.length > 0);
    text(summary, showsAll ? "" : `${count(rest.length)} more, ${troubled ? `${count(troubled)} of them in trouble` : "all of them up"}`);
    text(more, showsAll ? "Show fewer" : `Show all ${count(all.length)} nodes`);
  }
  return { element: h("div", { class: "card", id: "members" }, scroll(list, "Nodes"), footer, h("p", { class: "soft small aside" }, DATA_MEANS)), update };
}
