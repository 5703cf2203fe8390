// Keys: one browser for the plain keys and for every collection.

import { browse, listOf } from "./browse.js";
import { collectionPicker, collectionTable, followCollections } from "./collections.js";
import { h } from "./dom.js";
import { entry } from "./entry.js";
import { go } from "./route.js";
import { rules } from "./rules.js";
import { usage } from "./usage.js";
import { labelled, submitted, task, textInput } from "./view.js";

export function keys() {
  const key = textInput("key");
  const where = textInput("where", { class: "mono", placeholder: 'city == "Oslo" and age >= 30' });
  const folders = h("input", { id: "folders", type: "checkbox", onchange: () => search() });
  const grouping = h("label", { class: "check" }, folders, "Folders");
  const space = collectionPicker("Key space", "Plain keys", (collection) => go("keys", { collection }));
  const list = browse(), chosen = entry(), collections = collectionTable("keys"), sizes = usage(), kept = rules();
  const following = task();
  let params = {};

  const search = () => go("keys", { collection: space.value(), prefix: key.value, where: where.value.trim(), flat: !folders.checked && "1" });
  const select = (what) => go("keys", { collection: space.value(), ...(space.value() === (params.collection ?? "") && listOf(params)), ...what });

  function show(next) {
    const isNewList = next.prefix !== params.prefix || next.collection !== params.collection;
    if (isNewList || !key.value) key.value = next.prefix ?? "";
    if (next.where !== params.where || next.collection !== params.collection) where.value = next.where ?? "";
    params = next;
    space.set(params.collection ?? "");
    grouping.hidden = Boolean(params.where);
    folders.checked = !params.flat;
    list.show(params);
    sizes.show(params);
    collections.element.hidden = chosen.show(params);
    if (collections.element.hidden) chosen.element.querySelector("h2").scrollIntoView({ block: "nearest" });
  }

  following.start((signal) => followCollections(signal, (answer) => {
    space.update(answer);
    collections.update(answer);
  }));
  const element = h("div", {},
    h("form", { class: "card", onsubmit: submitted(search) },
      h("div", { class: "card-head" }, h("h1", {}, "Keys"), h("button", { type: "button", onclick: () => select({ new: "1" }) }, "New key")),
      h("div", { class: "row" }, space.elements, labelled("Key or prefix", key, "grow"), labelled("Filter by field", where, "grow"),
        h("button", { class: "main", type: "submit" }, "Search"),
        h("button", { type: "button", onclick: () => select({ key: key.value }) }, "Look up"), grouping)),
    h("div", { class: "grid two split" }, list.element, chosen.element, collections.element), sizes.element, kept.element);
  return { element, show, close: () => { following.stop(); list.close(); chosen.close(); sizes.close(); kept.close(); } };
}
keys.title = "Keys";
