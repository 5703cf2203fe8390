// The collections that the user may read: a table of them, and a control to choose one.

import { bytes, count, h, patchRows, scroll, shown, table } from "./dom.js";
import { quotaCell } from "./quota.js";
import { href } from "./route.js";
import { labelled, panel, poll, read, textInput } from "./view.js";

const REFRESH_MS = 5000;
/** The value of the option that asks for a name. The other options start with "=". */
const OTHER = "other";

/** Passes the list of collections to `show` until the signal is aborted. */
export const followCollections = (signal, show) => poll(signal, () => read("collections", {}, signal), show, REFRESH_MS);

/** A choice among the collections. `noneText` names the choice of none, and `choose` is called with a name or "". */
export function collectionPicker(label, noneText, choose) {
  const select = h("select", { id: "collection" });
  const other = textInput("other-collection");
  const otherBox = labelled("Collection name", other, "type");
  let names = [], etcd = null, current = "", drawn = "";

  function draw() {
    const all = [...new Set([...names, etcd, current].filter(Boolean))].sort();
    if (drawn === JSON.stringify([all, etcd])) return;
    drawn = JSON.stringify([all, etcd]);
    const option = (name) => h("option", { value: `=${name}` }, shown(name), name === etcd && " (etcd's API)");
    select.replaceChildren(h("option", { value: "=" }, noneText), h("optgroup", { label: "Collections" }, all.map(option),
      h("option", { value: OTHER }, "Another collection…")));
    select.value = otherBox.hidden ? `=${current}` : OTHER;
  }

  select.addEventListener("change", () => {
    otherBox.hidden = select.value !== OTHER;
    if (otherBox.hidden) choose(select.value.slice(1));
    else other.focus();
  });
  otherBox.hidden = true;
  return {
    elements: [labelled(label, select, "space"), otherBox],
    value: () => (otherBox.hidden ? current : other.value),
    set(name) {
      current = name;
      otherBox.hidden = true;
      draw();
      select.value = `=${name}`;
    },
    update(answer) {
      if (answer.error) return;
      [names, etcd] = [answer.collections.map((c) => c.name), answer.etcd];
      draw();
    },
  };
}

/** A card that lists the collections. Their names lead to `page`. */
export function collectionTable(page) {
  const list = table("Collections", [["Collection"], ["Keys", "num"], ["Leases", "num"], ["Data", "num"], ["Quota"]]);
  const partial = h("p", { class: "said note", hidden: true }, "This list is incomplete. To open a collection that it lacks, choose ", h("em", {}, "Another collection"), ".");
  const view = panel(scroll(list, "Collections", " tall"));
  function update(answer) {
    const isUnsure = Boolean(answer.stale) || answer.whole === false;
    partial.hidden = answer.whole !== false;
    if (!view.show(answer, () => !answer.collections.length && (isUnsure ? "The nodes that answered have no collections." : "There are no collections."))) return;
    patchRows(list.body, answer.collections.map((c) => ({
      key: c.name,
      cells: [
        { text: shown(c.name), cls: "wrap mono", href: href(page, { collection: c.name }) }, { text: count(c.keys), cls: "num" },
        { text: count(c.leases), cls: "num", href: c.leases ? href("leases", { collection: c.name }) : undefined }, { text: bytes(c.data_memory_bytes), cls: "num" },
        quotaCell(c),
      ],
    })));
  }
  const element = h("section", { class: "card" },
    h("div", { class: "card-head" }, h("h2", {}, "Collections"), h("a", { class: "small", href: href("collections") }, "Quotas and backups")),
    h("p", { class: "soft small" }, "A collection is an ordered key space of its own, with leases and a history."), view.element, partial);
  return { element, update };
}
