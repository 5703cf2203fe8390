// Hosts: the machines that run an agent, with their state and their services.

import { directory } from "./directory.js";
import { count, h, shown } from "./dom.js";
import { href } from "./route.js";
import { chips } from "./view.js";

const TONES = { alive: "good", critical: "bad", dead: "bad", external: "" };

/** @type {(host: object) => object} */
function row(host) {
  const reasons = host.state === "dead" ? ["Its agent sends no heartbeat."]
    : host.failing_checks.map((check) => [check.name, check.output || check.notes].filter(Boolean).join(": "));
  const state = () => h("div", {}, h("span", { class: `badge ${TONES[host.state]}` }, host.state), reasons.map((why) => h("div", { class: "soft small" }, shown(why))));
  return {
    key: host.name,
    cells: [
      { text: shown(host.name), cls: "wrap mono" }, { text: host.state, mark: reasons.join(), cls: "value-of", make: state },
      { text: shown(host.address), cls: "value-of mono" },
      host.failing_instances ? { text: `${count(host.failing_instances)} of ${count(host.instances)} failing`, badge: "bad" } : count(host.instances),
      chips(host.services, (service) => href("services", { service })), chips(Object.entries(host.meta).map(([name, value]) => `${name}=${value}`)),
    ],
  };
}

/** @type {() => object} */
export function hosts() {
  const about = ["A host is a machine that runs ", h("code", {}, "kvnode agent"), ". After 10 s without a heartbeat it counts as dead, and its instances leave DNS."];
  return directory("hosts", { about, label: "Name, address or prefix", needs: ["the permission to read all services"] }, [{
    title: "Hosts", noun: "host", verb: "collections/services/hosts", cursor: "from", row,
    columns: [["Host"], ["State"], ["Address"], ["Instances"], ["Services"], ["Metadata"]],
    none: ({ stale }) => (stale ? "The replica that answered knows of no host." : "No host is registered."),
    partial: "This list is incomplete, because the registry is too large for this node's copy.",
  }]);
}
hosts.title = "Hosts";
