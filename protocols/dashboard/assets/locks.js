// The locks and elections of a collection, each with its holder and its waiters in order.

import { count, h, patchRows, plural, scroll, shown, table } from "./dom.js";
import { href, keyHref } from "./route.js";
import { pager, panel, poll, read } from "./view.js";

/** A search for locks scans keys, so it is repeated less often than other reads. */
const REFRESH_MS = 3000;

/** A card of locks. `revokeCell` makes the table cell that revokes a lease. */
export function lockCard(revokeCell) {
  const t = table("Locks", [["Lock"], ["Role"], ["Client"], ["Fencing token", "num"], ["Lease"], ["Action", "num"]]);
  const view = panel(scroll(t, "Locks", " tall"));
  const pages = pager("Pages of locks", (cursor) => href("leases", { ...params, locks_from: cursor }));
  let params = {};

  function rows(lock, isStale) {
    const { collection } = params;
    const row = (item, place) => ({
      key: JSON.stringify([lock.name, item.key]), cls: place ? "waiter" : "",
      cells: [
        { text: shown(lock.name), cls: "wrap mono" },
        place ? { text: `waiter ${place}`, badge: "x" } : item.is_queued ? { text: "holder", badge: "good" } : { text: "blocks the queue", badge: "note" },
        !item.is_queued ? { text: `the key ${shown(item.key)}`, cls: "wrap" } : item.value?.text ? { text: shown(item.value.text) + (item.value.whole ? "" : "…"), cls: "wrap" } : { text: "not named", cls: "soft" },
        { text: item.token, cls: "num", href: keyHref(collection, item) },
        item.lease ? { text: item.lease, cls: "mono", href: href("leases", { ...params, lease: item.lease }) } : "none",
        item.is_queued ? revokeCell(item.lease, place ? "Remove…" : "Release…", isStale) : "",
      ],
    });
    const rest = lock.waiters_count - lock.waiters.length;
    const more = {
      key: JSON.stringify([lock.name]), cls: "waiter",
      cells: [{ text: shown(lock.name), cls: "wrap mono" }, { text: `${count(rest)} more`, href: href("keys", { collection, prefix: `${lock.name}/` }) }, "", "", "", ""],
    };
    return [...[lock.holder, ...lock.waiters].map(row), ...(rest > 0 ? [more] : [])];
  }

  function present(answer) {
    const none = answer.next ? "This collection is too large to search at once, so it may have locks that are not shown. Go to the next page, or search by name."
      : params.locks_from ? "There are no more locks."
      : answer.stale ? "The replica that answered knows of no such lock." : params.prefix ? "No lock with such a name is held." : "No lock is held.";
    if (!view.show(answer, () => !answer.locks.length && none)) return pages.hide();
    patchRows(t.body, answer.locks.flatMap((lock) => rows(lock, Boolean(answer.stale))));
    const waiters = answer.locks.reduce((sum, lock) => sum + lock.waiters_count, 0);
    pages.show(params.locks_from, answer.next, answer.locks.length ? `${plural(answer.locks.length, "lock")}, ${plural(waiters, "waiter")}` : "");
  }

  function follow(next, signal) {
    const { collection, prefix, locks_from: from } = next;
    if (collection !== params.collection || prefix !== params.prefix || from !== params.locks_from) {
      view.loading();
      pages.hide();
    }
    params = next;
    poll(signal, () => read("collections/locks", { collection, prefix, from }, signal), present, REFRESH_MS);
  }

  return { element: h("section", { class: "card", id: "locks" }, h("h2", {}, "Locks and elections"), view.element, pages.element), follow };
}
