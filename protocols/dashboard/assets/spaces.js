// The page of collections: their size, quota, rate and leader.

import { DATA_MEANS, bytes, count, h, patchRows, rate, scroll, shown, table } from "./dom.js";
import { quotaCell } from "./quota.js";
import { go, href } from "./route.js";
import { space } from "./space.js";
import { labelled, panel, poll, read, submitted, task, textInput } from "./view.js";

const REFRESH_MS = 3000;

export function collections() {
  const name = textInput("name");
  const list = table("Collections", [
    ["Collection"], ["Keys", "num"], ["Leases", "num"], ["Data", "num"], ["History", "num"], ["Quota"], ["Operations/s", "num"], ["Leader"],
  ]);
  const view = panel(scroll(list, "List of collections", " tall"));
  const partial = h("p", { class: "said note", hidden: true }, "This list is incomplete: a node did not answer, or there are too many to show. Search by prefix for others.");
  const following = task();
  let params = {};
  const chosen = space(follow);

  const row = (c) => ({
    key: c.name,
    cls: c.name === params.collection ? "chosen" : "",
    cells: [
      { text: shown(c.name), cls: "wrap mono", href: href("collections", { prefix: params.prefix, collection: c.name }) },
      ...[count(c.keys), count(c.leases), bytes(c.data_memory_bytes), bytes(c.bytes - c.data_bytes)].map((text) => ({ text, cls: "num" })),
      quotaCell(c), { text: rate(c.operations_per_second), cls: "num" },
      c.leader ? { text: c.leader.overlay_address, cls: "mono", href: href("ring", { node: c.leader.node }) } : "–",
    ],
  });

  function update(answer) {
    chosen.update(answer);
    partial.hidden = answer.whole !== false;
    const none = answer.stale || !answer.whole ? "The nodes that answered have no such collections."
      : params.prefix ? "No collection has this prefix." : "There are no collections.";
    if (view.show(answer, () => !answer.collections.length && none)) patchRows(list.body, answer.collections.map(row));
  }

  function follow() {
    const body = { prefix: params.prefix, collection: params.collection };
    following.start((signal) => poll(signal, () => read("collections", body, signal), update, REFRESH_MS));
  }

  function show(next) {
    if (next.prefix !== params.prefix) name.value = next.prefix ?? "";
    params = next;
    chosen.show(params.collection);
    follow();
  }

  const element = h("div", {},
    h("form", { class: "card", onsubmit: submitted(() => go("collections", { prefix: name.value })) }, h("h1", {}, "Collections"),
      h("p", { class: "soft small" }, `Each is a key space of its own. ${DATA_MEANS} The sizes are estimates for one copy.`),
      h("div", { class: "row" }, labelled("Name or prefix", name, "grow"), h("button", { class: "main", type: "submit" }, "Search"),
        h("button", { type: "button", onclick: () => go("collections", { collection: name.value }) }, "Open"))),
    chosen.element, h("section", { class: "card" }, view.element, partial));
  return { element, show, close: following.stop };
}
collections.title = "Collections";
