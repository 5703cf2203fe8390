// What needs an operator's attention now and then: backups, certificates, failing services and dead hosts.

import { h, plural, span } from "./dom.js";
import { href } from "./route.js";

const DAY_SECONDS = 86400;
const EXPIRY_WARNING_SECONDS = 30 * DAY_SECONDS;
/** A certificate without an end has a date that is further away than this. */
const ENDLESS_SECONDS = 100 * 365 * DAY_SECONDS;

/** A time in its largest unit. */
const roughly = (seconds) => (seconds < 60 ? "less than a minute" : span(seconds).split(" ").slice(0, 2).join(" "));

const secondsUntil = (at) => Math.floor(at - Date.now() / 1000);

function expiry(name, at, isRenewed = false) {
  const left = secondsUntil(at);
  if (at && left > ENDLESS_SECONDS) return [name, "does not expire"];
  if (at && isRenewed && left >= EXPIRY_WARNING_SECONDS) return [name, "renews itself"];
  return at && [name, left < 0 ? `expired ${roughly(-left)} ago` : `expires in ${roughly(left)}`, left < 0 ? "bad" : left < EXPIRY_WARNING_SECONDS ? "note" : ""];
}

function standbyFact({ lag_ms: lagMs, problem, promoting }) {
  const words = promoting ? "being promoted" : lagMs === null ? "no whole point yet" : `${roughly(Math.ceil(lagMs / 1000))} behind`;
  return ["Standby", words, problem || lagMs === null ? "note" : ""];
}

/** The tiles as [name, words, tone, link]. */
function facts({ last_backup_age_seconds: full, unsaved_seconds: unsaved, backup_continuous: isContinuous, certificates, secrets, failing_services: failing, dead_hosts: dead, standby }) {
  const services = failing?.instances ? [`${plural(failing.instances, "instance")} of ${plural(failing.services, "service")}`, "bad", href("services")] : ["none"];
  // The CA that is derived from a secret has no end, and each node issues its own certificate from it.
  const isRenewed = secrets?.length > 0 && secondsUntil(certificates?.authority_expires_seconds) > ENDLESS_SECONDS;
  const age = (isContinuous ? unsaved : null) ?? full;
  return [
    standby ? standbyFact(standby) : ["Last backup", typeof age === "number" ? `${roughly(age)} ago` : "none known", "", href("backups")], failing && ["Failing services", ...services],
    dead?.count && ["Dead hosts", plural(dead.count, "host"), "bad", href("hosts")],
    expiry("This node's certificate", certificates?.expires_seconds, isRenewed), expiry("Its CA's certificate", certificates?.authority_expires_seconds),
  ].filter(Boolean);
}

/** A row of tiles, and a function that brings it up to date. @type {() => {element: Element, update: (status: object) => void}} */
export function upkeep() {
  const element = h("div", { class: "tiles", id: "upkeep" });
  let shown = "";
  function update(status) {
    const all = facts(status);
    if (JSON.stringify(all) === shown) return;
    shown = JSON.stringify(all);
    element.replaceChildren(...all.map(([name, words, tone, link]) => h("dl", { class: "tile" }, h("dt", {}, name),
      h("dd", { class: tone }, link ? h("a", { href: link }, words) : words))));
  }
  return { element, update };
}
