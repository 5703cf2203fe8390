// Downloading a backup. A file is saved only once all of it has arrived.

import { bytes, errorBox, h } from "./dom.js";

/** How long the browser gets to start saving the file. */
const SAVE_MS = 60000;
/** How an encrypted file starts. */
const AGE_MAGIC = "age-encryption.org/";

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
  const isEncrypted = (await file.slice(0, AGE_MAGIC.length).text()) === AGE_MAGIC;
  const name = `kvnode-${part}${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.backup${isEncrypted ? ".age" : ""}`;
  const href = URL.createObjectURL(file);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), SAVE_MS);
  out.replaceChildren(h("p", { class: "soft" }, `Downloaded ${name}, ${bytes(file.size)}. It holds every key${collection ? " of the collection" : ""}, ${isEncrypted ? "encrypted with the ring's secret" : "unencrypted"}.`));
  return name;
}
