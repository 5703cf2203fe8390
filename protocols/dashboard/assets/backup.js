// The button that downloads a backup. The file is saved only once all of it has arrived.

import { bytes, during, errorBox, h } from "./dom.js";

/** How long the browser gets to start saving the file. */
const SAVE_MS = 60000;

const box = document.getElementById("backup");
const out = h("div", { role: "status" });

/** The backup as { file }, or { error }. */
async function fetchBackup() {
  try {
    const response = await fetch("ui/api/backup", { method: "POST" });
    return response.ok ? { file: await response.blob() } : await response.json();
  } catch (e) {
    const fix = "try again, or run 'kvnode backup FILE'";
    return { error: { message: "the backup was interrupted", cause: String(e.message ?? e), fix } };
  }
}

async function download() {
  const { file, error } = await fetchBackup();
  if (error) {
    out.replaceChildren(errorBox(error));
    return;
  }
  const name = `kvnode-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.backup`;
  const href = URL.createObjectURL(file);
  h("a", { href, download: name }).click();
  setTimeout(() => URL.revokeObjectURL(href), SAVE_MS);
  out.replaceChildren(h("p", { class: "soft" }, `Downloaded ${name}, ${bytes(file.size)}. It holds every key, unencrypted.`));
}

const onclick = () => during(box, out, "Taking a backup…", download);
box.append(h("button", { type: "button", onclick }, "Download a backup"), out);
