// The largest folders under the prefix that the browser shows.

import { usage as measure } from "./documents.js";
import { bytes, count, h, patchRows, plural, scroll, shown, table, text } from "./dom.js";
import { href } from "./route.js";
import { panel, poll, task } from "./view.js";

/** Each measurement of plain keys asks every partition. */
const REFRESH_MS = 10000;
const FOLDERS_MAX = 50;

/** A section that measures the keys while it is open. `show` takes the parameters of the URL. */
export function usage() {
  const list = table("Sizes", [["Folder"], ["Keys", "num"], ["Size", "num"], ["Share", "num"]]);
  const view = panel(scroll(list, "Largest folders")), note = h("p", { class: "soft small" }), reading = task();
  let collection, prefix;

  function update(answer) {
    text(note, "");
    if (!view.show(answer, () => !answer.parts.length && "There are no keys.")) return;
    const sum = (name) => answer.parts.reduce((total, part) => total + part[name], 0), total = sum("bytes");
    const largest = answer.parts.sort((a, b) => b.bytes - a.bytes).slice(0, FOLDERS_MAX);
    patchRows(list.body, largest.map((part) => ({
      key: `/${part.folder}`,
      cells: [
        part.folder ? { text: shown(part.folder), cls: "wrap mono", href: href("keys", { collection, prefix: part.folder }) } : "In no folder",
        ...[count(part.keys), bytes(part.bytes), `${Math.round(100 * part.bytes / total)} %`].map((value) => ({ text: value, cls: "num" })),
      ],
    })));
    const hidden = answer.parts.length - largest.length;
    text(note, [
      `${answer.isWhole ? "In all" : "Only the first keys were measured"}: ${plural(sum("keys"), "key")} and ${bytes(total)}, for one copy.`,
      hidden > 0 && `The list leaves out ${plural(hidden, "smaller folder")}.`,
    ].filter(Boolean).join(" "));
  }

  function follow() {
    if (!element.open) return reading.stop();
    view.loading();
    text(note, "");
    reading.start((signal) => poll(signal, () => measure({ collection, prefix }, signal), update, REFRESH_MS));
  }

  function show(params) {
    if (params.collection === collection && params.prefix === prefix) return;
    ({ collection, prefix } = params);
    follow();
  }

  const element = h("details", { class: "card", id: "usage", ontoggle: follow }, h("summary", {}, "Sizes of the folders"), view.element, note);
  return { element, show, close: reading.stop };
}
