// Collections as trees that follow what changes, the leases with what hangs on them, and services.

import { ask, bytes, count, errorBox, h, micros, patchRows, plural, scroll, shown, table, text } from "./dom.js";

const REFRESH = 2000;
const FRESH = 3000;

/** The keys of one collection as a tree, by the slashes in them; each change shows at once. */
function tree(name) {
  const items = new Map(), open = new Set(), fresh = new Map();
  const element = h("div", { class: "tree", role: "group", "aria-label": `Keys of ${name}` });
  const said = h("p", { class: "soft small", role: "status" });
  const value = h("pre", { class: "mono wrap", hidden: true });
  let isClosed = false, isMore = false;

  async function look(key) {
    const answer = await ask("collections/value", { collection: name, key });
    value.hidden = false;
    text(value, answer.error ? answer.error.message : `${shown(key)} = ${answer.value?.text ?? "(no longer exists)"}`);
  }

  function leaf(item, label) {
    const isFresh = Date.now() - (fresh.get(item.key) ?? 0) < FRESH;
    return h("div", { class: isFresh ? "leaf fresh" : "leaf" },
      h("button", { type: "button", class: "link mono", onclick: () => look(item.key) }, shown(label) || "(empty)"),
      h("span", { class: "soft small" }, ` version ${item.version}${item.lease ? `, lease ${item.lease}` : ""}`));
  }

  /** What is below a path: keys that end here, and branches. */
  function branch(path, keys) {
    const below = new Map(), parts = [];
    for (const item of keys) {
      const rest = item.key.slice(path.length), slash = rest.indexOf("/");
      if (slash < 0) parts.push(leaf(item, rest));
      else {
        const next = path + rest.slice(0, slash + 1);
        if (!below.has(next)) below.set(next, []);
        below.get(next).push(item);
      }
    }
    for (const [next, inside] of below) {
      const ontoggle = (e) => (e.target.open ? open.add(next) : open.delete(next));
      const details = h("details", { open: open.has(next) },
        h("summary", { class: "mono" }, shown(next.slice(path.length)), h("span", { class: "soft small" }, ` ${plural(inside.length, "key")}`)),
        h("div", { class: "branch" }, branch(next, inside)));
      details.addEventListener("toggle", ontoggle);
      parts.push(details);
    }
    return parts;
  }

  function draw() {
    const focus = element.contains(document.activeElement) ? document.activeElement.textContent : null;
    const all = [...items.values()].sort((a, b) => (a.key < b.key ? -1 : 1));
    element.replaceChildren(...branch("", all));
    if (focus) [...element.querySelectorAll("button, summary")].find((e) => e.textContent === focus)?.focus();
    text(said, `${plural(all.length, "key")}${isMore ? " shown, and there are more; 'kvnode ls' lists all" : ""}`);
  }

  async function follow() {
    let revision = null;
    while (!isClosed) {
      const answer = revision === null
        ? await ask("collections/keys", { collection: name })
        : await ask("collections/changes", { collection: name, after: revision });
      if (isClosed) return;
      if (answer.error || answer.lost) {
        revision = null;
        if (answer.error) text(said, answer.error.message);
        await new Promise((done) => setTimeout(done, REFRESH));
        continue;
      }
      if (answer.keys) {
        items.clear();
        answer.keys.forEach((i) => items.set(i.key, i));
        isMore = answer.more;
      } else {
        answer.changed.forEach((i) => { items.set(i.key, i); fresh.set(i.key, Date.now()); });
        answer.deleted.forEach((k) => items.delete(k));
      }
      ({ revision } = answer);
      draw();
    }
  }

  follow();
  return { element: h("div", {}, said, element, value), close: () => { isClosed = true; } };
}

export function collections() {
  const list = table("Collections", [["Collection"], ["Keys", "num"], ["Leases", "num"], ["Memory", "num"]]);
  const leases = table("Leases", [["Lease"], ["TTL", "num"], ["Remaining", "num"], ["Attached keys"]]);
  const services = table("Services", [["Service"], ["Address"], ["Health"], ["Tags"], ["Metadata"]]);
  const trouble = h("div");
  const empty = h("p", { class: "empty" }, "There are no collections yet.");
  const none = h("p", { class: "empty" }, "No service is registered and healthy.");
  const title = h("h2", {}), keys = h("div"), free = h("p", { class: "empty" }, "There are no leases.");
  const chosen = h("section", { class: "card", hidden: true }, title, keys, h("h3", {}, "Leases"), scroll(leases, "Leases", " tall"), free);
  let name = null, shownTree = null, isAsking = false;

  function choose(next) {
    shownTree?.close();
    name = next;
    shownTree = tree(name);
    text(title, shown(name));
    keys.replaceChildren(shownTree.element);
    chosen.hidden = false;
    refresh();
  }

  async function refresh() {
    if (isAsking) return;
    isAsking = true;
    const [all, found, held] = await Promise.all([ask("collections", {}), ask("collections/services", {}),
      name === null ? { leases: [] } : ask("collections/leases", { collection: name })]);
    isAsking = false;
    trouble.replaceChildren(...(all.error ? [errorBox(all.error)] : []));
    if (all.collections) {
      empty.hidden = all.collections.length > 0;
      patchRows(list.body, all.collections.map((c) => ({
        key: c.name,
        cells: [
          { text: c.name, cls: "wrap", make: () => h("button", { type: "button", class: "link mono", onclick: () => choose(c.name) }, shown(c.name)) },
          { text: count(c.keys), cls: "num" }, { text: count(c.leases), cls: "num" }, { text: bytes(c.bytes), cls: "num" },
        ],
      })));
    }
    none.hidden = !!found.services?.length;
    patchRows(services.body, (found.services ?? []).map((s) => ({
      key: `${s.name} ${s.address}`,
      cells: [{ text: s.name, cls: "mono" }, { text: s.address, cls: "mono" },
        { text: s.check ? `healthy: ${shown(s.check)}` : "alive (no health check)", dot: "good", cls: "wrap" },
        { text: s.tags.map(shown).join(", "), cls: "mono wrap" },
        { text: Object.entries(s.meta).map(([key, value]) => shown(`${key}=${value}`)).join(", "), cls: "mono wrap" }],
    })));
    free.hidden = !!held.leases?.length;
    patchRows(leases.body, (held.leases ?? []).map((l) => ({
      key: l.lease,
      cells: [{ text: l.lease, cls: "mono" }, { text: `${l.ttl_seconds} s`, cls: "num" }, { text: micros(l.left_milliseconds * 1000), cls: "num" },
        { text: l.keys.map(shown).join(", ") + (l.keys_count > l.keys.length ? `, and ${plural(l.keys_count - l.keys.length, "more key")}` : ""), cls: "wrap mono" }],
    })));
  }

  refresh();
  const timer = setInterval(refresh, REFRESH);
  const element = h("div", {}, h("div", { class: "card" }, h("h1", {}, "Collections"),
    h("p", { class: "soft" }, "Ordered sets of keys with leases and revision history. Select one to watch its keys change."), trouble,
    scroll(list, "Collections", " tall"), empty), chosen,
  h("section", { class: "card" }, h("h2", {}, "Services"), h("p", { class: "soft small" },
    "Instances that clients discover by name or through DNS. ", h("code", {}, "kvnode register"), " adds one; it is removed when it becomes unhealthy."), scroll(services, "Services", " tall"), none));
  return { element, close: () => { clearInterval(timer); shownTree?.close(); } };
}
collections.title = "Collections";
