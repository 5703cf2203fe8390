// One collection as a whole, and for an administrator its quota, backup and deletion.

import { downloadBackup } from "./backup.js";
import { ask, bytes, count, during, errorBox, h, plural, rate, shown, text } from "./dom.js";
import { quotaCell } from "./quota.js";
import { href } from "./route.js";
import { confirmedByName, factList, labelled, panel, submitted, textInput } from "./view.js";

const UNITS = { KiB: 2 ** 10, MiB: 2 ** 20, GiB: 2 ** 30 };

const facts = (c) => factList([
  ["Keys", h("a", { href: href("keys", { collection: c.name }) }, count(c.keys))],
  ["Leases", h("a", { href: href("leases", { collection: c.name }) }, count(c.leases))],
  ["Data", bytes(c.data_memory_bytes)], ["History", bytes(c.bytes - c.data_bytes)],
  ["Quota", quotaCell(c).text], ["Counted for a quota", bytes(c.data_bytes)],
  ["Operations/s", rate(c.operations_per_second)], ["Leader", c.leader?.overlay_address ?? "–"],
]);

/** The administrator's controls. `changed` is called after each attempt to change the collection. */
function controls(name, changed) {
  const size = textInput("quota", { type: "number", min: "0.001", step: "any", required: true });
  const unit = h("select", { id: "quota-unit" }, Object.keys(UNITS).map((u) => h("option", { selected: u === "MiB" }, u)));
  const keys = textInput("quota-keys", { type: "number", min: "1", step: "1", required: true });
  const out = h("div", { class: "outcome", role: "status" }), command = h("pre", { class: "value", id: "restore" });
  let chosen = null, file = "FILE";
  const showCommand = () => text(command, `kvnode restore ${file} ${chosen.restore_flags}`);

  const change = (verb, body, done) => during(element, out, "Waiting for the ring…", async () => {
    const { error } = await ask(`collections/${verb}`, { collection: name, ...body });
    out.replaceChildren(error ? errorBox(error) : h("p", { class: "said" }, done));
    changed();
  });
  const setQuota = (quota) => change("quota", { quota_bytes: quota }, quota === null ? "The quota was removed." : `The quota is now ${bytes(quota)}.`);
  const setKeyQuota = (quota) => change("quota", { quota_keys: quota },
    quota === null ? "The quota in keys was removed." : `The quota is now ${plural(quota, "key")}.`);
  const backUp = () => during(element, out, "Taking a backup…", async () => {
    file = (await downloadBackup(out, name)) ?? file;
    showCommand();
  });
  async function drop() {
    const c = chosen.summary, content = c ? `${plural(c.keys, "key")}, ${plural(c.leases, "lease")}, ` : "keys, leases, ";
    const warning = h("p", {}, `This deletes its ${content}history and quota. Only a backup brings them back.`);
    if (await confirmedByName(`Delete the collection ${shown(name)}?`, "Delete", shown(name), warning)) await change("drop", {}, "The collection was deleted.");
  }

  const remove = h("button", { type: "button", onclick: () => setQuota(null) }, "Remove quota");
  const removeKeys = h("button", { type: "button", onclick: () => setKeyQuota(null) }, "Remove limit");
  const element = h("div", { class: "stack" },
    h("form", { class: "row", onsubmit: submitted(() => setQuota(Math.round(size.valueAsNumber * UNITS[unit.value]))) },
      labelled("New quota", size, "size"), labelled("Unit", unit), h("button", { type: "submit" }, "Set quota"), remove),
    h("form", { class: "row", onsubmit: submitted(() => setKeyQuota(keys.valueAsNumber)) },
      labelled("Most keys", keys, "size"), h("button", { type: "submit" }, "Limit keys"), removeKeys),
    h("div", { class: "row" }, h("button", { type: "button", onclick: backUp }, "Download its backup"),
      h("button", { type: "button", class: "danger", onclick: drop }, "Delete…")),
    out,
    h("div", {}, h("h3", {}, "To restore it"), command,
      h("p", { class: "soft small" }, "Add ", h("code", {}, "--overwrite"), " to replace its keys, or ", h("code", {}, "--as NAME"), " to restore it beside them.")));
  function update(now) {
    chosen = now;
    remove.hidden = !chosen.summary?.quota_bytes;
    removeKeys.hidden = !chosen.summary?.quota_keys;
    showCommand();
  }
  return { element, update };
}

function card(name, changed) {
  const admin = controls(name, changed), about = h("div");
  const full = h("p", { class: "said bad" }, h("strong", {}, "At its quota."), " Writes that add data are refused until keys are deleted or the quota is raised.");
  const view = panel(full, h("div", { class: "grid two" }, about, admin.element));
  let drawn = "";
  function update(answer) {
    if (!view.show(answer)) return;
    const c = answer.chosen.summary;
    full.hidden = !c?.is_at_quota;
    admin.element.hidden = !answer.chosen.may_administer;
    admin.update(answer.chosen);
    const missing = answer.chosen.is_sure && !answer.stale ? "It has no keys, leases or quota." : "The nodes that answered do not list it.";
    const next = c ? facts(c) : h("p", { class: "soft" }, missing);
    if (next.textContent !== drawn) about.replaceChildren(next);
    drawn = next.textContent;
  }
  return { parts: [h("h2", { class: "mono" }, shown(name)), view.element], update };
}

/** The card of the chosen collection. Each gets new controls, so that a late answer never appears under another name. */
export function space(changed) {
  const element = h("section", { class: "card", id: "space", hidden: true });
  let current = null, currentName;
  function show(name) {
    if (name === currentName) return;
    currentName = name;
    current = name ? card(name, changed) : null;
    element.hidden = !current;
    element.replaceChildren(...(current?.parts ?? []));
    if (current) element.scrollIntoView({ block: "nearest" });
  }
  return { element, show, update: (answer) => current?.update(answer) };
}
