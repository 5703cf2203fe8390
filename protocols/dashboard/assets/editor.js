// Forms that write one key, plain or in a collection. Every write names the version that it replaces, and a conflict is shown.

import { difference } from "./diff.js";
import { ask, during, errorBox, h } from "./dom.js";
import { indented } from "./format.js";
import { valueBox, valueFields } from "./value.js";
import { labelled, submitted, textInput } from "./view.js";

const TTL_SECONDS_MAX = 2 ** 32 - 1;

/** Puts or deletes `target`, which is { collection, key, hex }. */
export const write = (verb, target, body) => ask(target.collection ? `collections/${verb}` : verb, { ...target, ...body });

/** Fields for what a write does to the TTL. `keepText` names the choice to keep it, if there is one to keep. */
function expiryFields(keepText) {
  const choices = [keepText && ["keep", keepText], ["never", "Never expires"], ["after", "Expires after…"]].filter(Boolean);
  const choice = h("select", { id: "expiry" }, choices.map(([value, words]) => h("option", { value }, words)));
  const seconds = h("input", { id: "ttl", type: "number", min: 1, max: TTL_SECONDS_MAX, value: 3600, required: true });
  const box = labelled("Seconds", seconds, "type");
  const fit = () => { box.hidden = seconds.disabled = choice.value !== "after"; };
  choice.addEventListener("change", fit);
  fit();
  return {
    element: h("div", { class: "row" }, labelled("Expiry", choice, "grow"), box),
    read: () => ({ ttl_seconds: { never: null, after: seconds.valueAsNumber }[choice.value] }),
  };
}

/** What was wanted against what is stored. */
function compared(mine, stored) {
  if (!mine) return stored ? [h("p", {}, "You tried to delete the key. Its current value is:"), valueBox(stored)] : [];
  if (!stored) return [h("p", {}, "The key has expired or was deleted. Your value was:"), h("pre", { class: "value", tabindex: "0" }, mine.text)];
  const text = (v) => (v.type === "json" ? indented(v.text) : v.text);
  const types = mine.type !== stored.type
    && h("p", {}, "Your value has type ", h("strong", {}, mine.type), ", and the stored value has type ", h("strong", {}, stored.type), ".");
  if (!types && text(mine) === text(stored)) return [h("p", {}, "The stored value is the same as yours.")];
  return [types, difference(text(mine), text(stored)),
    !stored.whole && h("p", { class: "soft small" }, "The stored value is too large, so only its beginning is compared.")];
}

/** The refusal of a write. `load` shows the stored key, and `retry` writes again with the version that it is given. */
export function conflict({ present, wanted, error }, load, retry) {
  const again = retry && h("button", { class: "danger", type: "button", onclick: () => retry(present.value ? present.version : "absent") },
    present.value ? `Replace version ${present.version} with mine` : "Create the key again");
  return h("div", { class: "conflict stack", role: "alert" },
    h("strong", {}, "Conflict: nothing was written."), h("p", {}, `${error.message}: ${error.cause}.`),
    h("div", {}, compared(wanted, present.value)),
    h("div", { class: "row" }, h("button", { type: "button", onclick: load }, "Load the stored value"), again));
}

/**
 * A form that changes the key `found`, or creates one if that is null. `saved` is called with the key and its new version,
 * `load` with a key to show, and `cancel` with nothing.
 */
export function editor(target, found, { saved, load, cancel }) {
  const name = textInput("add-key", { required: true, value: target.key ?? "" });
  const fields = valueFields(found?.value.type ?? "string", found?.value.text ?? "");
  const canExpire = found && (found.lease || found.ttl_milliseconds !== null);
  const expiry = expiryFields(canExpire && (found.lease ? "Keep its lease" : "Keep its remaining TTL"));
  const out = h("div", { "aria-live": "polite" });

  function save(version) {
    const key = found ? target : { collection: target.collection, key: name.value };
    const ttl = expiry.read();
    if (version === "absent" && ttl.ttl_seconds === undefined) {
      out.replaceChildren(h("p", { class: "said note" }, "The key's TTL has ended with it. Choose another expiry, and save again."));
      return;
    }
    during(form, out, "Saving…", async () => {
      const answer = await write("put", key, { if: version, value: fields.read(), ...ttl });
      if (answer.present) out.replaceChildren(conflict(answer, () => load(key), save));
      else if (answer.error) out.replaceChildren(errorBox(answer.error));
      else saved(key, answer.version);
    });
  }

  const form = h("form", { class: "stack", id: "editor", onsubmit: submitted(() => save(found?.version ?? "absent")) },
    !found && labelled("New key", name), fields.element,
    found?.value.text.includes("\r") && h("p", { class: "said note" }, "This text has carriage returns, which the field cannot hold: saving replaces them with line feeds."),
    expiry.element,
    h("div", { class: "row" }, h("button", { class: "main", type: "submit" }, found ? "Save if unchanged" : "Add"),
      h("button", { type: "button", onclick: cancel }, "Cancel")), out);
  return form;
}
