// One page of the keys with a prefix, plain or in a collection, which follows their changes.

import { find, watchKeys } from "./documents.js";
import { ask, bytes, h, patchRows, plural, scroll, shown, table, text } from "./dom.js";
import { previews } from "./previews.js";
import { href, keyHref } from "./route.js";
import { pager, panel, pause, read, task, timeLeft, whileVisible } from "./view.js";

const KEYS_MAX = 50;
/** How often a collection is read again if its changes cannot be followed, or its TTLs are running. */
const REFRESH_MS = 2000;
/** A page of plain keys asks every partition, so it is read again less often. */
const PLAIN_REFRESH_MS = 10000;
/** Between two reads of a list that keeps changing lie at least this time, and this multiple of the time that a read takes. */
const CHANGE_MS = 500, REST_PER_READ = 4;
/** Each folder of plain keys can cost a call to every node, and adds this much to the time between two reads. */
const REST_PER_FOLDER_MS = 200;
/** How long a read waits for its watch to start. */
const WATCH_WAIT_MS = 300;

/** The parameters of a URL that select the list. */
export const listOf = ({ prefix, where, from, flat }) => ({ prefix, where, from, flat });

/** An expression with a mark at a number of characters from its start. */
function marked(expression, offset) {
  const characters = [...expression], part = (from, to) => shown(characters.slice(from, to).join(""));
  return [part(0, offset), h("mark", {}, part(offset, offset + 1) || " "), part(offset + 1)];
}

/** The prefix as a path, in which each folder above the last is a link. @type {(collection: string, prefix: string) => Element} */
function breadcrumbs(collection, prefix) {
  const parts = prefix.match(/[^/]*\/|[^/]+/g);
  const crumb = (part, i) => (i + 1 < parts.length ? h("a", { href: href("keys", { collection, prefix: parts.slice(0, i + 1).join("") }) }, shown(part)) : shown(part));
  return h("code", { class: "path" }, parts.map(crumb));
}

function expiry(k) {
  if (typeof k.ttl_milliseconds === "number") return timeLeft(k.ttl_milliseconds);
  return k.lease ? "leased" : "–";
}

/** A card with the list. `show` takes the parameters of the URL. */
export function browse() {
  const t = table("Keys found", [["Key"], ["Value"], ["Version", "num"], ["Size", "num plain"], ["TTL", "num"]]);
  const title = h("h2", {});
  const view = panel(scroll(t, "Keys found", " tall"));
  const unseen = h("p", { class: "said note", hidden: true });
  const mistake = h("div", { class: "value", id: "mistake", hidden: true }), pace = h("span", { class: "badge", id: "pace", hidden: true });
  const pages = pager("Pages of keys", (from) => href("keys", { collection: params.collection, ...listOf(params), from }));
  const reading = task(), values = previews();
  let params = {}, listed = "", keys = [];

  function draw() {
    const { collection, prefix = "" } = params;
    patchRows(t.body, keys.map((k) => {
      const name = { text: shown(k.key) || "(the empty key)", cls: "wrap mono", href: keyHref(collection, k, listOf(params)) };
      // A find cannot name a key that is not text, but the list of its prefix can.
      if (collection && params.where && k.key.includes("\ufffd")) name.href = href("keys", { collection, prefix: k.key.split("\ufffd")[0] });
      if (k.folder) {
        const inside = href("keys", { collection, prefix: k.key });
        return { key: `/${k.key}`, cls: "folder", cells: [{ ...name, href: inside }, "", "", { text: "", cls: "plain" }, ""] };
      }
      const isChosen = k.hex ? k.hex === params.hex : k.key === params.key;
      return {
        key: k.hex ? `#${k.hex}` : `=${k.key}`, cls: isChosen ? "chosen" : "",
        cells: [name, values.cell(k), { text: k.version, cls: "num" }, { text: bytes(k.bytes), cls: "num plain" }, { text: expiry(k), cls: "num" }],
      };
    }));
    t.element.classList.toggle("collected", Boolean(collection));
    const space = collection ? `Keys in ${shown(collection)}` : "Plain keys";
    const heading = prefix && !params.flat && !params.where ? h("span", {}, h("a", { href: href("keys", { collection }) }, space), " › ", breadcrumbs(collection, prefix))
      : h("span", {}, space, prefix && [" that start with ", h("code", {}, shown(prefix))], params.where && [" where ", h("code", {}, shown(params.where))]);
    if (heading.textContent !== title.textContent) title.replaceChildren(heading);
  }

  function present(answer) {
    const none = answer.stale ? "No such keys were found without a quorum." : answer.next ? "No key has matched so far." : params.from ? "There are no more keys."
      : params.where ? "No key matches." : params.prefix ? "No key starts with this prefix." : "There are no keys.";
    const offset = answer.error?.facts?.offset;
    unseen.hidden = !answer.parts_unseen;
    mistake.hidden = offset === undefined;
    if (!mistake.hidden) mistake.replaceChildren(...marked(params.where, Number(offset)));
    if (!view.show(answer, () => !answer.keys.length && none)) return pages.hide();
    text(unseen, `This list is incomplete: no replica of ${plural(answer.parts_unseen ?? 0, "partition")} can be reached.`);
    ({ keys } = answer);
    draw();
    const folders = keys.filter((k) => k.folder).length;
    const counts = [folders && plural(folders, "folder"), keys.length > folders && plural(keys.length - folders, "key")].filter(Boolean).join(" and ");
    const work = params.where && `${plural(answer.keys_read, "key")} read${answer.indexes.length ? ` with the index of ${answer.indexes.map(shown).join(", ")}` : ""}`;
    pages.show(params.from, answer.next, [counts, work, answer.next && "more follow"].filter(Boolean).join("; "));
  }

  function showPace(words) {
    pace.hidden = !words;
    pace.classList.toggle("good", words === "live");
    text(pace, words);
  }

  /** Reads and shows the list. The answer gets `rest`, which settles when it may be read again. */
  async function refresh(signal) {
    const { collection, prefix, where, from, flat } = params, began = performance.now();
    const answer = await (where ? find(params, KEYS_MAX, signal)
      : read(collection ? "collections/keys" : "browse", { collection, prefix, from, folders: !flat, keys_max: KEYS_MAX }, signal));
    if (!signal.aborted) present(answer);
    const isCurrent = !answer.error && !answer.stale;
    const folders = collection ? 0 : keys.filter((k) => k.folder).length;
    const rest = pause(Math.max(CHANGE_MS, folders * REST_PER_FOLDER_MS, isCurrent ? REST_PER_READ * (performance.now() - began) : 0));
    const previewed = !signal.aborted && !answer.error && values.load(collection, keys, signal).then(draw);
    return { ...answer, isCurrent, rest: Promise.all([rest, previewed]) };
  }

  async function followCollection(signal) {
    const { collection, prefix, where, from } = params;
    while (!signal.aborted) {
      const answer = await refresh(signal);
      if (signal.aborted || !mistake.hidden) return;
      // The later pages of a find are read at the revision of its first.
      if (where && from && answer.isCurrent) return showPace(`at revision ${answer.revision}`);
      showPace(answer.isCurrent ? "live" : "");
      const canFollow = answer.isCurrent && (where || !answer.keys.some((k) => k.lease));
      if (!canFollow || (await ask("collections/changes", { collection, prefix, after: answer.revision }, signal)).error) await pause(REFRESH_MS);
      await answer.rest;
    }
  }

  /** The watch starts before the read, so that no change falls between them. */
  async function followPlain(signal) {
    const watching = task();
    signal.addEventListener("abort", watching.stop);
    for (let mayWatch = true; !signal.aborted;) {
      let isReading = true;
      const matters = (event) => isReading || (params.where ? "value" in event || keys.some((k) => k.key === event.key)
        : !("value" in event && keys.some((k) => k.folder && event.key.startsWith(k.key))));
      const watch = mayWatch && watching.start((own) => watchKeys(params, matters, own));
      const isLate = watch && await Promise.race([watch.started, pause(WATCH_WAIT_MS)]) === undefined;
      if (isLate && !keys.length) await refresh(signal);
      const isWatching = watch && await watch.started, answer = await refresh(signal);
      isReading = false;
      if (signal.aborted || !mistake.hidden) break;
      const isLive = isWatching && answer.isCurrent;
      showPace(isLive ? "live" : answer.isCurrent ? `every ${timeLeft(PLAIN_REFRESH_MS)}` : "");
      const hasTtl = answer.keys?.some((k) => k.ttl_milliseconds);
      const hasRecovered = !mayWatch && answer.isCurrent;
      if (!hasRecovered) await Promise.race([isLive && watch.ended, (!isLive || hasTtl) && pause(PLAIN_REFRESH_MS)].filter(Boolean));
      watching.stop();
      mayWatch = answer.isCurrent;
      await answer.rest;
    }
    watching.stop();
  }

  function show(next) {
    params = next;
    const wanted = href("keys", { collection: params.collection, ...listOf(params) });
    if (wanted !== listed) {
      keys = [];
      values.clear();
      view.loading();
      pages.hide();
      unseen.hidden = mistake.hidden = pace.hidden = true;
    }
    reading.start((signal) => whileVisible(signal, params.collection ? followCollection : followPlain));
    listed = wanted;
    draw();
  }

  const element = h("section", { class: "card", id: "browse" }, h("div", { class: "card-head" }, title, pace), unseen, mistake, view.element, pages.element);
  return { element, show, close: reading.stop };
}
