// Calls of the service Documents, through its JSON routes.

import { ask } from "./dom.js";
import { withExactValues } from "./format.js";

const ROUTES = "kvnode/v1/documents/";
/** A page of a find may be short. So many are read for one page of the browser. */
const FIND_CALLS_MAX = 8;
/** The most folders that one call can measure. */
const FOLDERS_MAX = 10000;
/** A watch that has received this much is ended, because a list is cheaper to read again. */
const WATCH_BYTES_MAX = 256 << 10;
const WATCH_START_MS = 5000;

const filterOf = (where) => (where ? { expression: where } : undefined);

/** One page of the keys that match, in the form of the other lists. @type {(list: object, limit: number, signal: AbortSignal) => Promise<object>} */
export async function find({ collection, prefix, where, from }, limit, signal) {
  const found = { keys: [], next: from, keys_read: 0, indexes: [] };
  for (let calls = 0; calls < FIND_CALLS_MAX && found.keys.length < limit && (!calls || found.next); calls += 1) {
    const request = { collection, prefix, filter: filterOf(where), page: found.next, limit: limit - found.keys.length, keys_only: true };
    const page = await ask("find", request, signal, { routes: ROUTES });
    if (page.error) return page;
    found.keys.push(...page.documents.map((d) => ({
      key: d.key, version: d.version, bytes: Number(d.value_bytes), lease: d.lease !== "0", ttl_milliseconds: d.ttl_milliseconds && Number(d.ttl_milliseconds),
    })));
    found.keys_read += Number(page.plan.keys_read);
    found.indexes = [...new Set([...found.indexes, ...page.plan.indexes])];
    Object.assign(found, { next: page.next_page, revision: page.revision });
  }
  return found;
}

/** The keys and bytes of each folder. Those in no folder have the empty name. @type {(list: object, signal: AbortSignal) => Promise<object>} */
export async function usage({ collection, prefix }, signal) {
  const parts = new Map();
  let next;
  for (let calls = 0; calls < FIND_CALLS_MAX && (!calls || next); calls += 1) {
    const page = await ask("page", { collection, prefix, delimiter: "/", usage: true, limit: FOLDERS_MAX, page: next }, signal, { routes: ROUTES });
    if (page.error) return page;
    for (const { folder, keys, bytes } of page.usage) {
      const sum = parts.get(folder) ?? { keys: 0, bytes: 0 };
      parts.set(folder, { folder, keys: sum.keys + Number(keys), bytes: sum.bytes + Number(bytes) });
    }
    next = page.next_page;
  }
  return { parts: [...parts.values()], isWhole: !next };
}

/** Versions of a key before one of them, newest first. @type {(request: object, signal: AbortSignal) => Promise<object>} */
export async function history({ collection, ...request }, signal) {
  const options = { routes: ROUTES, parse: withExactValues };
  if (collection) return ask("history", { collection, ...request }, signal, options);
  const page = await ask("plain_history", request, signal, options);
  const version = ({ event }) => ({ changed: event.version, value: event.action === "PUT" && event.value, cause: event.cause });
  return page.error ? page : { ...page, versions: page.changes.map(version) };
}

/** The rules of the history, with their sizes. @type {(signal: AbortSignal) => Promise<object>} */
export const historyRules = (signal) => ask("list_history_rules", {}, signal, { routes: ROUTES });

/**
 * Watches plain keys until an event `matters`. `started` tells whether the watch runs. `ended` settles
 * when the list may be outdated, and the watch is then closed.
 * @type {(list: object, matters: (event: object) => boolean, signal: AbortSignal) => {started: Promise<boolean>, ended: Promise<void>}}
 */
export function watchKeys({ prefix, where }, matters, signal) {
  const own = new AbortController(), timer = setTimeout(() => own.abort(), WATCH_START_MS);
  let start;
  const started = new Promise((done) => { start = done; });
  async function follow() {
    const body = JSON.stringify({ prefix, filter: filterOf(where) });
    const response = await fetch(`${ROUTES}watch_keys`, { method: "POST", body, signal: AbortSignal.any([signal, own.signal]) });
    if (!response.ok) return;
    const reader = response.body.getReader(), decoder = new TextDecoder();
    for (let rest = "", received = 0; received < WATCH_BYTES_MAX;) {
      const { value: chunk, done } = await reader.read();
      if (done) return;
      received += chunk.length;
      const lines = (rest + decoder.decode(chunk, { stream: true })).split("\n");
      rest = lines.pop();
      for (const { error, events, partitions_unreachable: unreachable } of lines.map((line) => JSON.parse(line))) {
        if (error || unreachable) return;
        clearTimeout(timer);
        start(true);
        if (events.some(matters)) return;
      }
    }
  }
  // However a watch fails, the read that follows shows what is wrong.
  const ended = follow().catch(() => {}).then(() => {
    own.abort();
    start(false);
  });
  return { started, ended };
}
