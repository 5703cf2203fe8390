// The rules of `kvnode keep-history`, with what they keep.

import { historyRules } from "./documents.js";
import { bytes, count, h, patchRows, plural, scroll, shown, span, table, text } from "./dom.js";
import { panel, poll, task } from "./view.js";

/** Each listing asks every partition. */
const REFRESH_MS = 10000;

const time = (ms) => span(Math.floor(Number(ms) / 1000));

function stateCell(kept) {
  const [partitions, words] = [
    [kept.partitions_pending, "not begun"], [kept.partitions_cut_by_memory, "short of memory"], [kept.partitions_cut_by_bytes, "at its limit"],
  ].find(([n]) => n > 0) ?? [];
  return words ? { text: words, title: `in ${plural(partitions, "partition")}`, badge: "note" } : { text: "whole", badge: "good" };
}

const row = ({ rule, ...kept }) => ({
  key: `${rule.collections} ${rule.prefix}`,
  cells: [
    rule.prefix ? { text: shown(rule.prefix), cls: "wrap mono" } : "all", rule.collections ? "Collections" : "Plain keys",
    ...[
      time(rule.retention_milliseconds), bytes(Number(rule.max_bytes)), count(Number(kept.events)), bytes(Number(kept.bytes)),
      kept.events === "0" ? "–" : time(kept.oldest_age_milliseconds),
    ].map((value) => ({ text: value, cls: "num" })),
    stateCell(kept),
  ],
});

/** A section that reads the rules while it is open. @type {() => {element: Element, close: () => void}} */
export function rules() {
  const list = table("History rules", [
    ["Prefix"], ["Of"], ["Kept for", "num"], ["Limit at each node", "num"], ["Changes", "num"], ["Size of one copy", "num"], ["Oldest", "num"], ["State"],
  ]);
  const view = panel(scroll(list, "List of history rules")), note = h("p", { class: "soft small" }), reading = task();

  function update(answer) {
    const missing = answer.partitions_unreachable;
    text(note, missing ? `The sizes leave out ${plural(missing, "partition")} that did not answer.` : "");
    const none = "No history is kept. Add a rule with: kvnode keep-history PREFIX --for 1h";
    if (view.show(answer, () => !answer.histories.length && none)) patchRows(list.body, answer.histories.map(row));
  }

  const follow = () => reading.start((signal) => poll(signal, () => historyRules(signal), update, REFRESH_MS));
  const element = h("details", { class: "card", id: "rules", ontoggle: () => (element.open ? follow() : reading.stop()) },
    h("summary", {}, "History rules"), view.element, note);
  return { element, close: reading.stop };
}
