// Leases: those of one collection with their keys, the locks that they hold, and the way to revoke one.

import { collectionPicker, collectionTable, followCollections } from "./collections.js";
import { ask, errorBox, h, patchRows, plural, scroll, shown, span, table } from "./dom.js";
import { lockCard } from "./locks.js";
import { go, href, keyHref } from "./route.js";
import { said } from "./value.js";
import { confirmed, factList, labelled, pager, panel, poll, read, submitted, task, textInput, timeLeft } from "./view.js";

/** The most keys that a row of the table names. */
const ROW_KEYS_MAX = 3;
const UNKNOWN = "unknown without a quorum";

const andMore = (lease, named) => (lease.keys_count > named ? `and ${plural(lease.keys_count - named, "more key")}` : "");

/** The keys of a lease as a list. `item` makes the content of each entry. */
function keyList(lease, item) {
  const more = andMore(lease, lease.attached.length);
  return h("ul", { class: "keys small" }, lease.attached.map((k) => h("li", {}, item(k))), more && h("li", {}, more));
}

/** Names what revoking a lease deletes, and revokes it if the user agrees. Returns what to tell the user. */
async function revoke(collection, id) {
  const { lease, error } = await ask("collections/lease", { collection, lease: id });
  if (error) return errorBox(error);
  if (!lease) return said("note", "The lease has already ended.");
  const what = h("p", {}, "The lease ", h("code", {}, id), ` in the collection ${shown(collection)} ends at once`,
    lease.keys_count ? `, which deletes ${plural(lease.keys_count, "key")}:` : ". It has no keys.");
  const risk = h("p", {}, "Its locks pass to the next waiter, although their holder may still be running. This cannot be undone.");
  const details = lease.keys_count ? [keyList(lease, (k) => h("code", {}, shown(k.key))), risk] : [];
  if (!await confirmed("Revoke this lease?", "Revoke", what, ...details)) return "";
  const answer = await ask("collections/revoke", { collection, lease: id });
  return answer.error ? errorBox(answer.error) : said("", "Revoked the lease ", h("code", {}, id), ".");
}

export function leases() {
  const prefix = textInput("lock-prefix");
  const space = collectionPicker("Collection", "Choose a collection", (collection) => go("leases", { collection }));
  const collections = collectionTable("leases");
  const outcome = h("div", { class: "outcome", "aria-live": "polite" });
  const t = table("Leases", [["Lease"], ["TTL", "num"], ["Remaining", "num"], ["Attached keys"], ["Action", "num"]]);
  const list = panel(scroll(t, "Leases", " tall"));
  const pages = pager("Pages of leases", (from) => href("leases", { ...params, from }));
  const title = h("h2"), close = h("a", { class: "small" }, "Close"), facts = h("div"), attached = h("div");
  const one = panel(facts, attached);
  const chosen = h("section", { class: "card", id: "lease" }, h("div", { class: "card-head" }, title, close), one.element);
  const locks = lockCard(revokeCell);
  const body = h("div", {}, chosen, locks.element, h("section", { class: "card", id: "leases" }, h("h2", {}, "Leases"), list.element, pages.element));
  const following = task(), reading = task();
  let params = {}, drawn = "";

  function revokeButton(id, words, isStale) {
    const onclick = async () => {
      outcome.replaceChildren(await revoke(params.collection, id));
      outcome.scrollIntoView({ block: "nearest" });
      reading.start(follow);
    };
    return h("button", { class: "danger slim", type: "button", disabled: isStale, title: isStale && "This needs a quorum", onclick }, words);
  }

  function revokeCell(id, words, isStale) {
    return { text: words, cls: "num action", mark: `${id} ${isStale}`, make: () => revokeButton(id, words, isStale) };
  }

  function presentAll(answer) {
    const none = answer.stale ? "The replica that answered knows of no leases." : params.from ? "There are no more leases." : "There are no leases.";
    if (!list.show(answer, () => !answer.leases.length && none)) return pages.hide();
    patchRows(t.body, answer.leases.map((l) => ({
      key: l.lease, cls: l.lease === params.lease ? "chosen" : "",
      cells: [
        { text: l.lease, cls: "mono", href: href("leases", { ...params, lease: l.lease }) },
        { text: l.keys ? span(l.ttl_seconds) : "–", cls: "num" }, { text: l.keys ? timeLeft(l.left_milliseconds) : "–", cls: "num" },
        l.keys?.length ? { text: [...l.keys.slice(0, ROW_KEYS_MAX).map(shown), andMore(l, Math.min(l.keys.length, ROW_KEYS_MAX))].filter(Boolean).join(", "), cls: "wrap mono" }
          : { text: l.keys ? "none" : UNKNOWN, cls: "wrap soft" },
        revokeCell(l.lease, "Revoke…", Boolean(answer.stale)),
      ],
    })));
    pages.show(params.from, answer.next, answer.count ? plural(answer.count, "lease") : "");
  }

  function presentOne(answer) {
    const { lease } = answer;
    const none = answer.stale ? "The replica that answered does not have this lease." : "This lease does not exist. It may have expired or been revoked.";
    if (!one.show(answer, () => !lease && none) || !lease) return;
    facts.replaceChildren(factList([["TTL", lease.keys ? span(lease.ttl_seconds) : UNKNOWN], ["Remaining", lease.keys ? timeLeft(lease.left_milliseconds) : UNKNOWN]]));
    const now = JSON.stringify([params, lease.attached, lease.keys_count]);
    if (now === drawn) return;
    drawn = now;
    const link = (k) => h("a", { class: "mono", href: keyHref(params.collection, k) }, shown(k.key));
    attached.replaceChildren(...(lease.keys ? [h("h3", {}, plural(lease.keys_count, "attached key")), keyList(lease, link)] : []),
      h("p", {}, revokeButton(lease.lease, "Revoke…", Boolean(answer.stale))));
  }

  function follow(signal) {
    const { collection, from, lease } = params;
    if (!collection) return;
    locks.follow(params, signal);
    poll(signal, () => read("collections/leases", { collection, from }, signal), presentAll);
    if (lease) poll(signal, () => read("collections/lease", { collection, lease }, signal), presentOne);
  }

  function show(next) {
    if (next.collection !== params.collection || next.from !== params.from) {
      list.loading();
      pages.hide();
    }
    params = next;
    space.set(params.collection ?? "");
    prefix.value = params.prefix ?? "";
    outcome.replaceChildren();
    collections.element.hidden = Boolean(params.collection);
    body.hidden = !params.collection;
    chosen.hidden = !params.lease;
    title.replaceChildren("Lease ", h("code", {}, shown(params.lease ?? "")));
    close.href = href("leases", { ...params, lease: undefined });
    one.loading();
    reading.start(follow);
    if (params.lease) title.scrollIntoView({ block: "nearest" });
  }

  following.start((signal) => followCollections(signal, (answer) => {
    space.update(answer);
    collections.update(answer);
  }));
  const element = h("div", {},
    h("form", { class: "card", onsubmit: submitted(() => go("leases", { collection: space.value(), prefix: prefix.value })) },
      h("h1", {}, "Leases and locks"),
      h("p", { class: "soft" }, "Each belongs to a collection. ", h("code", {}, "kvnode lock"), " uses ", h("a", { href: href("leases", { collection: "locks" }) }, "locks"), "."),
      h("div", { class: "row" }, space.elements, labelled("Lock name or prefix", prefix, "grow"), h("button", { class: "main", type: "submit" }, "Search"))),
    outcome, collections.element, body);
  return { element, show, close: () => { following.stop(); reading.stop(); } };
}
leases.title = "Leases and locks";
