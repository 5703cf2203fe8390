// One key, plain or in a collection: its value, its TTL, its replicas, and the ways to change it.

import { listOf } from "./browse.js";
import { ask, count, during, errorBox, h, patchRows, scroll, shown, table, text } from "./dom.js";
import { conflict, editor, write } from "./editor.js";
import { historyOf } from "./history.js";
import { colour } from "./live.js";
import { go, href, keyHref } from "./route.js";
import { said, valueBox } from "./value.js";
import { confirmed, factList, panel, pause, read, task, timeLeft, whileVisible } from "./view.js";

/** How often a key is read again while no form is open. Each 32 KiB of its value add that time again. */
const REFRESH_MS = 1500, REFRESH_BYTES = 32 << 10;
const HOLDS = { value: "the value", nothing: "nothing", silent: "no response", refused: "not voting" };

const readKey = (target, signal) => read(target.collection ? "collections/value" : "get", target, signal);

/** What each replica of a plain key holds, in its own words. */
async function replicas(key) {
  const answer = await ask("inspect", { key });
  if (answer.error) return errorBox(answer.error);
  const t = table("Replicas", [["Node"], ["Holds"], ["Version", "num"]]);
  patchRows(t.body, answer.replicas.map((r) => ({
    key: String(r.slot),
    cells: [{ text: r.overlay_address ?? "none", dot: r.node ? colour(r.node) : undefined }, HOLDS[r.sight], { text: r.version ?? "–", cls: "num" }],
  })));
  return scroll(t, "Replicas");
}

/** A hint if a key that is missing here exists in the other usual key space, and the user may read it there. */
async function hint({ collection, key }, signal) {
  if (!key) return "";
  const other = collection ? "" : (await read("collections", {}, signal)).etcd;
  if (typeof other !== "string" || !(await readKey({ collection: other, key }, signal)).value) return "";
  const where = other ? ["in the collection ", h("code", {}, shown(other)), ", where etcd's clients keep their keys"] : ["among the plain keys"];
  return said("hint", "A key of this name exists ", ...where, ". ", h("a", { href: keyHref(other, { key }) }, "Open it there"));
}

function expiry(found) {
  if (typeof found.ttl_milliseconds === "number") return `expires in ${found.stale ? "at most " : ""}${timeLeft(found.ttl_milliseconds)}`;
  if (found.lease) return "that of its lease";
  return "never expires";
}

function facts({ collection }, found) {
  return factList([
    ["Version", found.version], ["TTL", h("span", { id: "time-left" }, expiry(found))],
    found.lease && ["Lease", h("a", { class: "mono", href: href("leases", { collection, lease: found.lease }) }, found.lease)],
    found.created && ["Created at revision", found.created], found.writes && ["Writes", count(found.writes)],
  ]);
}

/** A card for the key that a URL names, or for a new key. */
export function entry() {
  const title = h("h2", { tabindex: "-1" }), note = h("div"), body = h("div", { class: "stack" });
  const close = h("a", { class: "small" }, "Close");
  const view = panel(body);
  const reading = task();
  const past = h("div");
  let params = {}, nextNote = "", versions = null, follow = null;

  const open = ({ collection, key, hex }) => go("keys", { collection, ...listOf(params), ...(hex ? { hex } : { key }) });

  function done(target, words) {
    nextNote = said("", words);
    open(target);
  }

  function edit(target, found, cancel) {
    reading.stop();
    note.replaceChildren();
    const saved = (key, version) => done(key, `${found ? "Saved" : "Added"}. The version is now ${version}.`);
    body.replaceChildren(editor(target, found, { saved, load: open, cancel }));
    view.show({});
    body.querySelector("input:enabled:not(#ttl), textarea").focus();
  }

  async function remove(target, found, out) {
    const where = target.collection ? ` from the collection ${shown(target.collection)}` : "";
    const what = h("p", {}, h("code", {}, shown(found.key)), ` is deleted${where} if it still has version ${found.version}. This cannot be undone.`);
    reading.stop();
    if (!await confirmed("Delete this key?", "Delete if unchanged", what)) return reading.start(follow);
    await during(body, out, "Deleting…", async () => {
      const answer = await write("delete", target, { if: found.version });
      if (answer.present) out.replaceChildren(conflict(answer, () => open(target)));
      else if (answer.error) out.replaceChildren(errorBox(answer.error));
      else done(target, "Deleted.");
    });
  }

  function existing(target, found) {
    const out = h("div", { "aria-live": "polite" }), copies = h("div");
    const isStale = Boolean(found.stale);
    // Saving a value that is shown in part would keep only that part.
    const whyNot = isStale ? "A key cannot be changed without a quorum." : !found.value.whole && "This value is too large to edit here. Use kvnode put --file.";
    if (!target.collection) replicas(target.key).then((t) => copies.replaceChildren(h("h3", {}, "What each replica holds"), t));
    return [valueBox(found.value), facts(target, found),
      h("div", { class: "row actions" },
        h("button", { class: "main", type: "button", disabled: Boolean(whyNot), onclick: () => edit(target, found, () => open(target)) }, "Edit"),
        h("button", { class: "danger", type: "button", disabled: isStale, onclick: () => remove(target, found, out) }, "Delete…"),
        h("a", { class: "small", href: href("ring", { key: target.collection || target.key }) }, "Show on the ring")),
      whyNot ? h("p", { class: "soft small" }, whyNot) : "", out, copies];
  }

  function missing(target, found, signal) {
    const elsewhere = h("div");
    hint(target, signal).then((words) => elsewhere.replaceChildren(words));
    const add = !found.stale && target.key && h("button", { type: "button", onclick: () => edit(target, null, () => open(target)) }, "Add it");
    return [h("p", {}, found.stale ? "The replica that answered does not have this key." : "The key does not exist."), elsewhere, h("div", {}, add)];
  }

  /** Keeps a key current. `drawn.state` is what the card shows, also from before a pause. */
  async function load(target, drawn, signal) {
    while (!signal.aborted) {
      const found = await readKey(target, signal);
      if (signal.aborted) return;
      const now = `${found.version} ${Boolean(found.stale)}`;
      if (view.show(found) && now !== drawn.state) {
        if (drawn.state) note.replaceChildren();
        versions?.changed();
        title.replaceChildren(h("code", {}, shown(found.key) || "(the empty key)"), target.hex ? h("span", { class: "badge" }, "binary key") : "");
        body.replaceChildren(...(found.value ? existing(target, found) : missing(target, found, signal)));
        drawn.state = now;
      }
      if (found.value) text(body.querySelector("#time-left"), expiry(found));
      await pause(REFRESH_MS * (1 + (found.value?.text.length ?? 0) / REFRESH_BYTES));
    }
  }

  /** Shows what the parameters select, and returns whether they select anything. */
  function show(next) {
    params = next;
    const { collection, key, hex } = params;
    const list = { collection, ...listOf(params) };
    reading.stop();
    note.replaceChildren(nextNote);
    nextNote = "";
    versions?.close();
    versions = key && !params.new ? historyOf({ collection, key }) : null;
    past.replaceChildren(versions?.element ?? "");
    close.href = href("keys", list);
    element.hidden = !params.new && key === undefined && !hex;
    if (element.hidden) return false;
    if (params.new) {
      title.replaceChildren(collection ? `New key in ${shown(collection)}` : "New plain key");
      edit({ collection, key: params.prefix }, null, () => go("keys", list));
    } else {
      title.replaceChildren(h("code", {}, shown(key ?? hex)));
      view.loading();
      const drawn = { state: "" };
      follow = (signal) => whileVisible(signal, (visible) => load({ collection, key, hex }, drawn, visible));
      reading.start(follow);
    }
    return true;
  }

  const element = h("section", { class: "card", id: "entry" }, h("div", { class: "card-head" }, title, close), note, view.element, past);
  return { element, show, close: () => { reading.stop(); versions?.close(); } };
}
