// Keys by how they begin, as the nodes hold them at this moment.

import { ask, bytes, during, errorBox, h, patchRows, plural, scroll, shown, table, text } from "./dom.js";

const KEYS_MAX = 100;

/** A card to find keys; `look` is called with the one that is chosen. */
export function browse(look) {
  const prefix = h("input", { id: "prefix", autocomplete: "off", spellcheck: "false" });
  const t = table("Keys found", [["Key"], ["Replica version", "num"], ["Value", "num"]]);
  const list = h("div", { hidden: true }, scroll(t, "Keys found", " tall"));
  const count = h("div", { role: "status", class: "soft" });
  const trouble = h("div");
  const more = h("button", { type: "button", hidden: true, onclick: () => during(form, count, "Scanning…", () => find(next)) }, "Next keys");
  let asked = "", next = null;

  /** Looks on until a page is full or the ring has been gone through; each answer is one step of it. */
  async function find(from) {
    const found = [];
    let unseen = 0, percent = 0;
    trouble.replaceChildren();
    do {
      const answer = await ask("browse", { prefix: asked, from: from ?? "", keys_max: KEYS_MAX - found.length });
      if (answer.error) return trouble.replaceChildren(errorBox(answer.error));
      found.push(...answer.keys);
      ({ next: from, percent } = answer);
      unseen += answer.parts_unseen;
      if (from) text(count, `Scanning… ${percent} % of the ring, ${plural(found.length, "key")}`);
    } while (from && found.length < KEYS_MAX && form.isConnected);
    next = from;
    more.hidden = !next;
    list.hidden = !found.length;
    found.sort((a, b) => (a.key < b.key ? -1 : 1));
    patchRows(t.body, found.map((k) => ({
      key: k.key,
      cells: [
        { text: k.key, cls: "wrap", make: () => h("button", { type: "button", class: "link mono", onclick: () => look(k.key) }, shown(k.key) || "(the empty key)") },
        { text: k.version, cls: "num" }, { text: bytes(k.bytes), cls: "num" },
      ],
    })));
    const where = next ? `${percent} % of the ring scanned: there may be more` : "scan complete";
    const missing = unseen ? ` No node responded for ${plural(unseen, "range")} of the ring.` : "";
    text(count, `${plural(found.length, "key")}; ${where}.${missing}`);
  }

  const form = h("form", {
    class: "card stack", id: "browse",
    onsubmit: (e) => {
      e.preventDefault();
      during(form, count, "Scanning…", () => {
        asked = prefix.value;
        return find(null);
      });
    },
  }, h("h2", {}, "Browse"),
  h("div", { class: "row" }, h("div", { class: "grow" }, h("label", { for: "prefix" }, "Key prefix (empty for all keys)"), prefix),
    h("button", { type: "submit" }, "Show keys")),
  h("p", { class: "soft small" }, "Reads one replica of each key, without a quorum: a key that was just written may be missing, ",
    "and one that was just deleted may still appear. Look a key up to get its current value."),
  trouble, count, list, more);
  return form;
}
