// The retained versions of a key.

import { difference } from "./diff.js";
import { history } from "./documents.js";
import { h, shown, text } from "./dom.js";
import { indented } from "./format.js";
import { valueBox } from "./value.js";
import { panel, task } from "./view.js";

const VERSIONS_MAX = 10;
const PREVIEW_MAX = 80;
/** Why the history of a plain key does not reach further back. */
const STARTS = {
  RULE: "Changes from before the rule was added are not kept.",
  AGE: "Changes that are older than the rule's time have been discarded.",
  BYTES: "Older changes have been discarded at the rule's limit in bytes.",
  MEMORY: "Older changes have been discarded for lack of memory.",
  RESTORE: "Changes from before the last restore are not kept.",
};

const lines = (value) => (value.type === "json" && value.whole ? indented(value.text) : value.text);

/** A version, which opens to its value and to what it has changed. Only that of a plain key has a cause. */
function version({ changed, created, value, cause }, earlier) {
  const preview = value ? h("code", {}, shown(value.text.slice(0, PREVIEW_MAX))) : h("span", { class: "badge bad" }, cause === "EXPIRY" ? "expired" : "deleted");
  const badge = cause === "TTL" ? h("span", { class: "badge note" }, "TTL") : value && created === changed && h("span", { class: "badge good" }, "created");
  const head = [h("strong", {}, `${cause ? "Version" : "Revision"} ${changed}`), " ", badge, " ", preview];
  if (!value) return h("div", { class: "version" }, head);
  const isComparable = earlier?.value?.type === value.type && value.type !== "bytes" && value.whole && earlier.value.whole && earlier.value.text !== value.text;
  const open = () => element.append(valueBox(value), isComparable ? difference(lines(earlier.value), lines(value), ["old", "new"]) : "");
  const element = h("details", { class: "version" }, h("summary", {}, head));
  element.addEventListener("toggle", open, { once: true });
  return element;
}

/**
 * A section that reads the history once it is opened. `changed` tells it that the key has a new version.
 * @type {(target: {collection?: string, key: string}) => {element: Element, changed: () => void, close: () => void}}
 */
export function historyOf({ collection, key }) {
  const list = h("div"), note = h("span", { class: "soft small grow" }), view = panel(list), reading = task();
  const newest = h("button", { type: "button", class: "slim", hidden: true, onclick: () => load(undefined) }, "Newest");
  const older = h("button", { type: "button", class: "slim", hidden: true, onclick: () => load(oldest) }, "Older");
  let rows = new Map(), before, oldest;

  const load = (revision) => reading.start(async (signal) => {
    before = revision;
    // One more than is shown, for the difference of the last.
    const answer = await history({ collection, key, before, limit: VERSIONS_MAX + 1 }, signal);
    if (signal.aborted) return;
    newest.hidden = !before;
    older.hidden = true;
    if (!view.show(answer, () => !answer.versions.length && "No version of this key is retained.")) return;
    const { versions, compacted, start } = answer;
    // A plain key can expire and be written again with one version. Both stay on one page.
    oldest = versions.slice(0, VERSIONS_MAX).at(-1)?.changed;
    const page = versions.filter((v, i) => i < VERSIONS_MAX || v.changed === oldest), name = (v) => `${v.changed} ${v.cause}`;
    rows = new Map(page.map((v, i) => [name(v), rows.get(name(v)) ?? version(v, versions[i + 1])]));
    list.replaceChildren(...rows.values());
    older.hidden = versions.length === page.length && !answer.is_more;
    const lost = STARTS[start] ?? (compacted === "0" ? "" : `Versions that were replaced before revision ${compacted} are no longer retained.`);
    text(note, older.hidden ? lost : "");
  });

  const element = h("details", { id: "history", ontoggle: () => element.open && load(undefined) },
    h("summary", {}, "History"), view.element, h("div", { class: "pager" }, note, newest, older));
  return { element, changed: () => element.open && !before && load(undefined), close: reading.stop };
}
