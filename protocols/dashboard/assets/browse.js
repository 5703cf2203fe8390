// One page of the keys with a prefix, plain or in a collection.

import { ask, bytes, h, patchRows, plural, scroll, shown, table, text } from "./dom.js";
import { href, keyHref } from "./route.js";
import { pager, panel, pause, read, task, timeLeft } from "./view.js";

const KEYS_MAX = 50;
/** How often a collection is read again if its changes cannot be followed, or its TTLs are running. */
const REFRESH_MS = 2000;
/** The least time between two reads of a collection that keeps changing. */
const CHANGE_MS = 500;
/** A page of plain keys asks every partition, so it is read again less often. */
const PLAIN_REFRESH_MS = 10000;

/** The parameters of a URL that select the list. */
export const listOf = ({ prefix, from, folders }) => ({ prefix, from, folders });

function expiry(k) {
  if (typeof k.ttl_milliseconds === "number") return timeLeft(k.ttl_milliseconds);
  return k.lease ? "leased" : "–";
}

/** A card with the list. `show` takes the parameters of the URL. */
export function browse() {
  const t = table("Keys found", [["Key"], ["Version", "num"], ["Size", "num plain"], ["TTL", "num"]]);
  const title = h("h2", {});
  const view = panel(scroll(t, "Keys found", " tall"));
  const unseen = h("p", { class: "said note", hidden: true });
  const pages = pager("Pages of keys", (from) => href("keys", { collection: params.collection, ...listOf(params), from }));
  const reading = task();
  let params = {}, listed = "", keys = [];

  function draw() {
    const { collection, prefix = "" } = params;
    patchRows(t.body, keys.map((k) => {
      const name = { text: shown(k.key) || "(the empty key)", cls: "wrap mono", href: keyHref(collection, k, listOf(params)) };
      if (k.folder) {
        const inside = href("keys", { collection, prefix: k.key, folders: "1" });
        return { key: `/${k.key}`, cls: "folder", cells: [{ ...name, href: inside }, "", { text: "", cls: "plain" }, ""] };
      }
      const isChosen = k.hex ? k.hex === params.hex : k.key === params.key;
      return {
        key: k.hex ? `#${k.hex}` : `=${k.key}`, cls: isChosen ? "chosen" : "",
        cells: [name, { text: k.version, cls: "num" }, { text: bytes(k.bytes), cls: "num plain" }, { text: expiry(k), cls: "num" }],
      };
    }));
    t.element.classList.toggle("collected", Boolean(collection));
    const parent = prefix.replace(/[^/]*\/?$/, "");
    title.replaceChildren(collection ? `Keys in ${shown(collection)}` : "Plain keys", ...(prefix ? [" that start with ", h("code", {}, shown(prefix))] : []),
      ...(prefix && params.folders ? [h("a", { class: "up", href: href("keys", { collection, prefix: parent, folders: "1" }) }, "Up")] : []));
  }

  function present(answer) {
    const none = answer.stale ? "No such keys were found without a quorum." : params.from ? "There are no more keys."
      : params.prefix ? "No key starts with this prefix." : "There are no keys.";
    unseen.hidden = !answer.parts_unseen;
    if (!view.show(answer, () => !answer.keys.length && none)) return pages.hide();
    text(unseen, `This list is incomplete: no replica of ${plural(answer.parts_unseen ?? 0, "partition")} can be reached.`);
    ({ keys } = answer);
    draw();
    const folders = keys.filter((k) => k.folder).length;
    const counts = [folders && plural(folders, "folder"), keys.length > folders && plural(keys.length - folders, "key")].filter(Boolean).join(" and ");
    pages.show(params.from, answer.next, counts && `${counts}${answer.next ? "; more follow" : ""}`);
  }

  async function follow(signal) {
    const { collection, prefix, from, folders } = params;
    while (!signal.aborted) {
      const answer = await read(collection ? "collections/keys" : "browse", { collection, prefix, from, folders: Boolean(folders), keys_max: KEYS_MAX }, signal);
      if (signal.aborted) return;
      present(answer);
      const isCurrent = !answer.error && !answer.stale;
      const canFollow = collection && isCurrent && !document.hidden && !answer.keys.some((k) => k.lease);
      if (canFollow) await ask("collections/changes", { collection, prefix, after: answer.revision }, signal);
      await pause(canFollow ? CHANGE_MS : collection ? REFRESH_MS : PLAIN_REFRESH_MS);
      while (document.hidden && !signal.aborted) await pause(CHANGE_MS);
    }
  }

  function show(next) {
    params = next;
    const wanted = href("keys", { collection: params.collection, ...listOf(params) });
    if (wanted !== listed) {
      keys = [];
      view.loading();
      pages.hide();
      unseen.hidden = true;
    }
    reading.start(follow);
    listed = wanted;
    draw();
  }

  return { element: h("section", { class: "card", id: "browse" }, title, unseen, view.element, pages.element), show, close: reading.stop };
}
