// The table of the ring's nodes: to be sorted, and gone through with the arrow keys.

import { brief, percent } from "./chord.js";
import { bytes, count, h, isGone, micros, patchedRows, scroll, stateCell, table } from "./dom.js";

// Addresses in the order of their numbers, .9 before .10.
const inOrder = (address) => address.replace(/\d+/g, (digits) => digits.padStart(5, "0"));
const COLUMNS = [
  ["Node", (m) => inOrder(m.overlay_address), "", "minmax(0, 1fr)"], ["State", (m) => m.state, "", "5.8rem"],
  ["Share", (m) => m.dataShare, "num", "4.6rem"], ["Keys", (m) => m.keys, "num", "4.2rem"], ["Data", (m) => m.data_bytes, "num", "5.2rem"],
  ["Round trip", (m) => m.round_trip_microseconds ?? -1, "num", "5.7rem"],
];

/** `choose` is called with a node that is pointed at or null, and `pin` with one that is clicked. */
export function nodeTable(choose, pin) {
  const t = table("Nodes of the ring", COLUMNS.map(([name, , ...rest]) => [name, ...rest]));
  let members = [], sort = [0, 1], steps = null, chosen = null;

  [...t.head.children].forEach((th, i) => {
    const name = th.textContent;
    th.replaceChildren(h("button", {
      type: "button", onclick: () => { sort = [i, sort[0] === i ? -sort[1] : 1]; list(members, chosen); },
    }, name));
  });

  const nameOf = (m) => {
    const notes = [m.zone && `zone ${m.zone}`, m.is_self && "this node"].filter(Boolean).join(", "), name = brief(m.overlay_address);
    return {
      text: name, mark: notes, make: () => h("span", {}, name, " ", h("span", { class: "soft small notes" }, notes)),
      title: `${m.overlay_address}, ${m.kind}, version ${m.version || "unknown"}`,
      dot: m.colour,
    };
  };

  const rowOf = (m) => ({
    key: m.node,
    cls: m.node === chosen ? "chosen" : "",
    made: (tr) => { tr.tabIndex = -1; },
    cells: [
      nameOf(m),
      stateCell(m), { text: percent(m.dataShare), cls: "num", title: `of all data, in ${percent(m.share)} of the replicas` },
      { text: count(m.keys), cls: "num" }, { text: bytes(m.data_bytes), cls: "num" },
      { text: isGone(m) || m.is_self ? "–" : micros(m.round_trip_microseconds), cls: "num" },
    ],
  });

  /** Lists the members, a part of them at a time: a thousand rows at once would hold up the picture. */
  function list(all, node) {
    members = all;
    chosen = node;
    const of = COLUMNS[sort[0]][1];
    const sorted = all.map((m) => ({ ...m, by: of(m) }));
    sorted.sort((a, b) => (a.by < b.by ? -sort[1] : a.by > b.by ? sort[1] : 0));
    [...t.head.children].forEach((th, i) => {
      th.setAttribute("aria-sort", i !== sort[0] ? "none" : sort[1] > 0 ? "ascending" : "descending");
    });
    const mine = patchedRows(t.body, sorted.map(rowOf));
    steps = mine;
    const next = () => {
      // Another list has come meanwhile.
      if (steps !== mine) return;
      if (!mine.next().done) setTimeout(next);
      else if (t.body.firstChild && !t.body.querySelector("[tabindex='0']")) t.body.firstChild.tabIndex = 0;
    };
    next();
  }

  /** Shows who is pointed at. */
  function point(node) {
    chosen = node;
    for (const tr of t.body.children) tr.classList.toggle("chosen", tr.dataset.key === node);
  }

  const rowAt = (e) => e.target.closest("tbody tr");

  // One row is a stop of the tab key, and the arrow keys go on from it: a thousand stops would be a wall.
  t.body.addEventListener("focusin", (e) => {
    const tr = rowAt(e);
    for (const other of t.body.querySelectorAll("[tabindex='0']")) {
      if (other !== tr) other.tabIndex = -1;
    }
    tr.tabIndex = 0;
    choose(tr.dataset.key);
  });
  t.body.addEventListener("focusout", () => choose(null));
  t.body.addEventListener("pointerover", (e) => choose(rowAt(e)?.dataset.key ?? null));
  t.body.addEventListener("pointerleave", () => choose(null));
  t.body.addEventListener("click", (e) => pin(rowAt(e)?.dataset.key ?? null));
  t.body.addEventListener("keydown", (e) => {
    if (e.key === "Enter") pin(rowAt(e).dataset.key);
    const all = t.body.children, at = [...all].indexOf(rowAt(e));
    const to = { ArrowDown: at + 1, ArrowUp: at - 1, Home: 0, End: all.length - 1, PageDown: at + 10, PageUp: at - 10 }[e.key];
    if (to === undefined) return;
    e.preventDefault();
    all[Math.min(Math.max(to, 0), all.length - 1)]?.focus();
  });

  return { element: scroll(t, "Nodes", " tall sorts"), list, point };
}
