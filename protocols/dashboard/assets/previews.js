// The beginnings of the values in a list of keys. Each version of a key is read once.

import { h, shown } from "./dom.js";
import { read } from "./view.js";

/** A plain key with a larger value is not read for its preview. */
const VALUE_BYTES_MAX = 64 << 10;

const idOf = (k) => (k.hex ? `#${k.hex}` : `=${k.key}`);

/** The previews of one list. `load` reads those that the keys lack, and `cell` is the table cell of a key. */
export function previews() {
  let known = new Map();

  /** @type {(collection: string | undefined, keys: object[], signal: AbortSignal) => Promise<void>} */
  async function load(collection, keys, signal) {
    const wanted = keys.filter((k) => !k.folder && !(k.bytes > VALUE_BYTES_MAX));
    known = new Map(wanted.filter((k) => known.has(idOf(k))).map((k) => [idOf(k), known.get(idOf(k))]));
    const missing = wanted.filter((k) => known.get(idOf(k))?.version !== k.version);
    if (!missing.length) return;
    const body = { collection, keys: missing.map(({ key, hex }) => ({ key, hex })) };
    const { values = [] } = await read(collection ? "collections/previews" : "previews", body, signal);
    if (signal.aborted) return;
    missing.forEach((k, i) => (i < values.length ? known.set(idOf(k), { version: k.version, value: values[i] }) : known.delete(idOf(k))));
  }

  function cell(k) {
    const value = known.get(idOf(k))?.value;
    if (!value) return { text: k.bytes > VALUE_BYTES_MAX ? "large" : "–", cls: "preview soft" };
    if (value.type === "bytes") return { text: "binary data", cls: "preview soft" };
    const text = shown(value.text.replace(/\s+/g, " ")) + (value.whole ? "" : "…");
    return { text, title: text, cls: "preview mono", make: () => h("div", {}, text) };
  }

  return { load, cell, clear: () => known.clear() };
}
