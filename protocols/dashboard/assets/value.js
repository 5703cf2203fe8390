// Typed values: fields to enter one, and how one is shown.

import { bytes, h } from "./dom.js";
import { ways } from "./format.js";

const TYPES = [
  ["string", "text"], ["integer", "integer"], ["double", "double"], ["bool", "true / false"],
  ["json", "list or object (JSON)"], ["bytes", "bytes (base64)"], ["null", "null"],
];

let fields = 0;

/** Fields for a typed value. */
export function valueFields(kind, value) {
  fields += 1;
  const type = h("select", { id: `type-${fields}` }, TYPES.map(([v, name]) => h("option", { value: v }, name)));
  const area = h("textarea", { id: `value-${fields}`, spellcheck: "false" });
  const box = h("div", { class: "grow" }, h("label", { for: area.id }, "Value"), area);
  const fit = () => { box.hidden = type.value === "null"; };
  const setType = (kind) => { type.value = kind; fit(); };
  type.addEventListener("change", fit);
  area.value = value;
  setType(kind);
  return {
    element: h("div", { class: "row top" }, h("div", { class: "type" }, h("label", { for: type.id }, "Type"), type), box),
    setType,
    fill: (v) => { area.value = v.text; setType(v.type); },
    read: () => ({ type: type.value, text: type.value === "null" ? "null" : area.value }),
  };
}

/** Which way was chosen last for a type. */
const chosen = new Map();

/** A value, and a choice of how to show it where there are several ways. */
export function valueBox(v) {
  if (v === null) return h("p", { class: "soft" }, "The key does not exist.");
  const all = ways(v);
  const shown = h("pre", { class: "value", tabindex: "0", "aria-label": "Value" });
  const how = h("select", { "aria-label": "Show the value as" }, all.map(([name]) => h("option", { value: name }, name)));
  const show = () => { shown.textContent = (all.find(([name]) => name === how.value) ?? all[0])[1](v.text); };
  if (all.some(([name]) => name === chosen.get(v.type))) how.value = chosen.get(v.type);
  how.addEventListener("change", () => {
    chosen.set(v.type, how.value);
    show();
  });
  show();
  return h("div", {}, h("div", { class: "value-head soft small" },
    h("span", {}, `${v.type === "bytes" ? "binary data, not text" : v.type === "string" ? "text" : v.type}${v.bytes === undefined ? "" : `, ${bytes(v.bytes)} stored`}`), all.length > 1 ? h("span", {}, "shown as ", how) : v.type === "bytes" && h("span", {}, "shown as base64")),
  shown, v.whole ? null : h("p", { class: "soft small" }, "Truncated: the value is too large to display."));
}

export const said = (tone, ...words) => h("div", { class: `said ${tone}`, role: "status" }, ...words);
