// How much of its quota a collection uses.

import { bytes, count, h, plural } from "./dom.js";

/** The share from which the alert KvnodeCollectionNearQuota fires, too. */
const NEAR = 0.85;

const used = (c) => c.data_bytes / c.quota_bytes;
const tone = (c) => (c.is_at_quota ? "bad" : c.quota_bytes && used(c) > NEAR ? "note" : "");

/** A badge for a collection at or near its quota, and otherwise "". */
const quotaBadge = (c) => tone(c) && h("span", { class: `badge ${tone(c)}` }, c.is_at_quota ? "at quota" : "near quota");

/** The table cell with the quota and its use. */
export function quotaCell(c) {
  const ofKeys = c.quota_keys ? `${count(c.keys)} of ${plural(c.quota_keys, "key")}` : "";
  if (c.quota_bytes === null) return ofKeys ? { text: ofKeys } : { text: "none", cls: "soft" };
  const text = `${Math.floor(100 * used(c))} % of ${bytes(c.quota_bytes)}${ofKeys && `, ${ofKeys}`}`;
  const bar = () => h("progress", { class: tone(c), max: 1, value: Math.min(1, used(c)), "aria-hidden": "true" });
  return { text, cls: "quota", mark: tone(c), make: () => h("div", {}, text, " ", quotaBadge(c), bar()) };
}
