// Downloading a backup, and the buttons for that of the whole ring. A file is saved only once all of it has arrived.

import { ask, bytes, during, errorBox, h } from "./dom.js";

/** How long the browser gets to start saving the file. */
const SAVE_MS = 60000;

/** The backup as { file }, or { error }. */
async function fetchBackup(url) {
  try {
    const response = await fetch(url, { method: "POST" });
    return response.ok ? { file: await response.blob() } : await response.json();
  } catch (e) {
    const fix = "try again, or use the command line: see 'kvnode backup --help'";
    return { error: { message: "the backup was interrupted", cause: String(e.message ?? e), fix } };
  }
}

/** Saves a backup of the collection, or without one of the ring, and reports in `out`. Returns the file's name, which needs no quoting. */
export async function downloadBackup(out, collection) {
  const url = collection ? `ui/api/collections/backup?collection=${encodeURIComponent(collection)}` : "ui/api/backup";
  const { file, error } = await fetchBackup(url);
  if (error) {
    out.replaceChildren(errorBox(error));
    return null;
  }
  const part = collection ? `${collection.replace(/[^\w-]+/g, "_").slice(0, 64)}-` : "";
  const name = `kvnode-${part}${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.backup`;
  const href = URL.createObjectURL(file);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), SAVE_MS);
  out.replaceChildren(h("p", { class: "soft" }, `Downloaded ${name}, ${bytes(file.size)}. It holds every key${collection ? " of the collection" : ""}, unencrypted.`));
  return name;
}

/** Has the ring save to its destination, and reports in `out`. */
async function saveBackup(out) {
  const saved = await ask("backup/save", {});
  if (saved.error) return out.replaceChildren(errorBox(saved.error));
  const words = saved.unchanged ? `Nothing has changed since ${saved.file}, which was verified again.` : `Saved and verified ${saved.file}, ${bytes(saved.bytes)}.`;
  out.replaceChildren(h("p", { class: "soft" }, words), ...saved.warnings.map((warning) => h("p", {}, `Warning: ${warning}`)));
}

const box = document.getElementById("backup");
const status = h("div", { role: "status" });
const button = (label, work, more) => h("button", { type: "button", onclick: () => during(box, status, "Taking a backup…", () => work(status)), ...more }, label);
box.append(h("div", { class: "row" }, button("Back up now", saveBackup, { id: "backup-now" }), button("Download a backup", downloadBackup)), status);
