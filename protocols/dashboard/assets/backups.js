// Backups: how much a disaster would lose, what the destination holds, and the buttons that take a backup of the whole ring.

import { downloadBackup } from "./backup.js";
import { ask, bytes, count, during, errorBox, h, patchRows, scroll, shown, span, table, text } from "./dom.js";
import { live, watch } from "./live.js";
import { panel, poll, task } from "./view.js";

/** The node keeps a listing for at least as long. */
const LISTING_MS = 10000;

/** A time as `kvnode restore --at` takes it. It is rounded up, so that it selects the point of that second. */
const utc = (seconds) => ({ text: new Date((seconds + 1) * 1000).toISOString().replace(".000", ""), cls: "mono" });

/** Has the ring save to its destination, and reports in `out`. */
async function saveBackup(out) {
  const saved = await ask("backup/save", {});
  if (saved.error) return out.replaceChildren(errorBox(saved.error));
  const words = saved.unchanged ? `Nothing has changed since ${saved.file}, which was verified again.` : `Saved and verified ${saved.file}, ${bytes(saved.bytes)}.`;
  out.replaceChildren(h("p", { class: "soft" }, words), ...saved.warnings.map((warning) => h("p", {}, `Warning: ${warning}`)));
}

/** The figures and findings of the ring's status. */
function summary() {
  const [loss, last, kind] = [h("dd", { id: "unsaved" }, "–"), h("dd", {}, "–"), h("dd", {}, "–")];
  const tile = (name, value) => h("dl", { class: "tile" }, h("dt", {}, name), value);
  const findings = h("div");
  function update() {
    if (!live.state) return;
    const { unsaved_seconds: unsaved, last_backup_age_seconds: age, backup_continuous: isContinuous } = live.state.status;
    text(loss, unsaved !== null ? `at most ${span(unsaved)}` : age !== null ? `about ${span(age)}` : "everything");
    text(last, age === null ? "none known" : `${span(age)} ago`);
    text(kind, isContinuous ? "on" : "off");
    const texts = live.state.health.causes.filter((cause) => cause.kind === "backup").map((cause) => shown(cause.text));
    if (findings.textContent !== texts.join("")) findings.replaceChildren(...texts.map((words) => h("p", { class: "said note" }, words)));
  }
  update();
  const tiles = h("div", { class: "tiles" }, tile("A disaster would lose", loss), tile("Last full backup", last), tile("Continuous backup", kind));
  return { element: h("div", {}, tiles, findings), close: watch(update) };
}

/** The restorable times and the full backups in the destination, newest first. */
function inventory() {
  const ranges = table("Restorable times", [["From"], ["To"], ["Ring"], ["Deltas"], ["Size of deltas"], ["State"]]);
  const files = table("Full backups", [["Time"], ["Ring"], ["Size"], ["File"]]);
  const [where, omitted] = [h("code"), h("p", { class: "soft small" })];
  const continuous = h("div", {}, h("h2", {}, "Restorable times"), scroll(ranges, "Restorable times"));
  const list = panel(h("p", {}, "In ", where, ". Pass a time to ", h("code", {}, "kvnode restore --at"), " or ", h("code", {}, "kvnode import --at"), "."),
    continuous, h("h2", {}, "Full backups"), scroll(files, "Full backups"), omitted);
  function show(answer) {
    if (!list.show(answer, () => (answer.backups.length + answer.chains.length ? "" : `${shown(answer.destination)} has no backup yet.`))) return;
    const ring = (backup) => `${backup.ring === live.state?.status.ring ? "this ring" : backup.ring}${backup.is_forked ? ", one of two copies" : ""}`;
    const state = ({ missing }) => (missing ? { text: `${shown(missing)} is missing`, cls: "wrap" } : { text: "whole", badge: "good" });
    text(where, shown(answer.destination));
    text(omitted, answer.has_older ? "Older backups are not shown. See kvnode backup list." : "");
    continuous.hidden = !answer.chains.length;
    patchRows(ranges.body, answer.chains.map((c, i) => ({
      key: `${i} ${c.base}`, cells: [...(c.range_seconds?.map(utc) ?? ["–", "–"]), ring(c), count(c.deltas), bytes(c.delta_bytes), state(c)],
    })));
    patchRows(files.body, answer.backups.map((b) => ({ key: b.file, cells: [utc(b.time_seconds), ring(b), bytes(b.bytes), { text: shown(b.file), cls: "wrap mono" }] })));
  }
  return { element: list.element, show };
}

/** @type {() => object} */
export function backups() {
  const [figures, stored, reading] = [summary(), inventory(), task()];
  const card = h("section", { class: "card", id: "backups" }), status = h("div", { role: "status" });
  const list = () => reading.start((signal) => poll(signal, () => ask("backup/list", {}, signal), stored.show, LISTING_MS));
  const button = (label, work) => h("button", { type: "button", onclick: () => during(card, status, "Taking a backup…", () => work(status)) }, label);
  const saveAndList = async (out) => {
    await saveBackup(out);
    if (card.isConnected) list();
  };
  reading.start(async (signal) => {
    const user = await ask("user");
    if (signal.aborted) return;
    if (user.error && !user.user) return card.append(errorBox(user.error));
    if (!user.may_back_up) return card.append(h("p", {}, "This page needs ", h("code", {}, "--administer"), " and the permission to read all keys to list or take backups."));
    card.append(h("div", { class: "row" }, user.has_destination && button("Back up now", saveAndList), button("Download a backup", downloadBackup)), status,
      user.has_destination ? stored.element : h("p", { class: "soft" }, "This node has no ", h("code", {}, "--backup-to"), ". With it, the ring takes its own backups."));
    if (user.has_destination) list();
  });
  function close() {
    reading.stop();
    figures.close();
  }
  return { element: h("div", {}, h("h1", {}, "Backups"), figures.element, card), close };
}
backups.title = "Backups";
