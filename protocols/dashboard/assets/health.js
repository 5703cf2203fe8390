// The health of the ring in words: the first card of the overview, and the banner of the other pages.

import { count, h, plural, shown } from "./dom.js";
import { href } from "./route.js";

const TONES = { warning: "note", critical: "bad" };
const LABELS = { note: "Warning", bad: "Critical" };
/** The most missing nodes that are named. */
const NAMED_MAX = 12;

/** A first word that is a name, such as a node's ID, stays as it is. */
const capitalized = (words) => words.replace(/^[a-z](?=[a-z]*[ :,])/, (first) => first.toUpperCase());

/** A line of the node's report as a sentence, with the commands that it quotes as code. */
const sentence = (line) => `${capitalized(line)}.`.split(/(?<!\w)'([^']+)'(?!\w)/).map((part, i) => (i % 2 ? h("code", {}, part) : part));

function missing({ missing: nodes }) {
  if (!nodes.length) return null;
  const names = nodes.slice(0, NAMED_MAX).flatMap((n) => [" ", h("code", { class: "node", title: n.node }, n.overlay_address)]);
  return h("p", { class: "missing" }, h("strong", {}, "Missing:"), names, nodes.length > NAMED_MAX && ` and ${nodes.length - NAMED_MAX} more`);
}

/** @typedef {{tone: string, words: any[], consequences: any[][]}} Finding */

/** The ring's findings by cause, worst first. @type {(state: object) => Finding[]} */
function ringFindings({ health, status: { outage } }) {
  const isTotal = outage && outage.partitions_without_quorum >= outage.partitions;
  const effect = isTotal ? ", so no key can be read or written" : ", so their keys cannot be read or written";
  return health.causes.map(({ severity, text, consequences }) => ({
    tone: TONES[severity], words: sentence(text), consequences: consequences.map((line) => sentence(line.endsWith("no quorum") ? line + effect : line)),
  }));
}

/** Links to the first of `total` names. A user who may not read the services gets none. @type {(names: string[], total: number, hrefOf: Function) => any[]} */
function links(names, total, hrefOf) {
  const all = names.flatMap((name, i) => [i ? ", " : ": ", h("a", { href: hrefOf(name) }, shown(name))]);
  return [...all, names.length && total > names.length ? ` and ${count(total - names.length)} more.` : "."];
}

/** Dead hosts, and the instances that fail because of them or by themselves. @type {(state: object) => Finding[]} */
function serviceFindings({ health: { instances_on_dead_hosts: stranded }, status: { dead_hosts: dead, failing_services: failing } }) {
  const failures = failing?.instances > 0 && [`Health checks fail for ${plural(failing.instances, "instance")} of ${plural(failing.services, "service")}`,
    ...links(failing.names, failing.services, (service) => href("services", { service }))];
  const hasOtherCause = failing?.instances > stranded, all = [];
  if (dead?.count) {
    const words = [`No heartbeat arrives from ${plural(dead.count, "host")}`, ...links(dead.names, dead.count, (prefix) => href("hosts", { prefix }))];
    all.push({ tone: "note", words, consequences: !stranded ? [] : [hasOtherCause ? [`Health checks fail for ${plural(stranded, "instance")} there.`] : failures] });
  }
  return hasOtherCause ? [...all, { tone: "note", words: failures, consequences: [] }] : all;
}

/** @type {(state: object) => string} */
function headline({ status, health: { responding, missing: lost } }) {
  if (status.phase !== "member" && !status.outage) return "This node is not serving";
  if (status.awaits_restore && !status.outage) return "The ring awaits a restore";
  if (status.outage && !lost.length) return "No quorum: too few nodes can vote";
  const nodes = lost.length ? `${count(responding)} of ${count(responding + lost.length)} nodes` : plural(responding, "node");
  return `${status.outage ? "No quorum: " : ""}${nodes} ${responding === 1 ? "is" : "are"} up`;
}

/** What the ring survives. @type {(state: object) => string} */
function tolerance({ health, status: { tolerated_failures: nodes, replication_factor: replicas } }) {
  if (nodes > 0) return `The ring keeps ${plural(replicas, "replica")} of each key, and can lose ${plural(nodes, "node")}.`;
  if (replicas < 3) return `The ring keeps only ${plural(replicas, "replica")} of each key, so it cannot lose a node.`;
  if (health.missing.length) return "The ring serves every key, but cannot lose another node.";
  return health.responding < 3 ? "The ring needs three nodes to survive the loss of one." : "The ring cannot lose a node at present.";
}

/** @type {(finding: Finding) => Element} */
const findingItem = ({ tone, words, consequences }) => h("li", { class: tone }, h("span", { class: `badge ${tone}` }, LABELS[tone]),
  h("div", {}, words, consequences.length > 0 && h("ul", { class: "consequences", "aria-label": "Consequences" }, consequences.map((line) => h("li", {}, line)))));

/** Replaces the content only if its text differs, so that a selection or the focus stays. @type {(element: Element, parts: any[]) => void} */
function refill(element, parts) {
  const next = h("div", {}, parts);
  if (next.textContent !== element.textContent) element.replaceChildren(...next.childNodes);
}

/** The card that opens the overview, and the list of notes. @type {() => {element: Element, notes: Element, update: (state: object) => void}} */
export function healthCard() {
  const element = h("section", { class: "card health", "aria-labelledby": "sentence" }, h("h1", { id: "sentence" }, "Overview"));
  const notes = h("ul", { class: "remarks" });
  function update(state) {
    const { status, health } = state, { outage } = status, findings = [...ringFindings(state), ...serviceFindings(state)];
    const tone = outage ? "bad outage" : findings[0]?.tone ?? (status.tolerated_failures > 0 ? "good" : "note");
    element.className = `card health ${tone}`;
    refill(element, [
      status.ring && h("p", { class: "ring-title" }, "Ring ", status.ring_name && h("strong", {}, status.ring_name), " ", h("code", {}, status.ring)),
      h("div", { class: "headline" }, h("h1", { id: "sentence" }, headline(state)), !tone.startsWith("bad") && h("p", { class: "soft" }, tolerance(state))),
      findings.length > 0 && h("ul", { class: "findings", "aria-label": "Findings" }, findings.map(findingItem)),
      outage && h("h2", {}, "What to do"), outage && h("ol", {}, outage.advice.map((step) => h("li", {}, sentence(step)))),
    ]);
    // In an outage, no sentence reassures.
    const lines = [...(outage ? [] : [status.durability?.sentence, ...health.notes]), status.access];
    refill(notes, lines.filter(Boolean).map((line) => h("li", {}, sentence(line))));
  }
  return { element, notes, update };
}

/** Why this node does not serve all keys, as the content of a banner. Empty if it does. */
export function outageBanner({ outage, phase, report, awaits_restore: isClosed }) {
  if (outage) {
    return [h("p", {}, h("strong", {}, sentence(outage.summary))), missing(outage),
      h("p", {}, outage.advice.slice(0, 1).flatMap(sentence), " ", h("a", { href: "#overview" }, "All advice"))].filter(Boolean);
  }
  return phase === "member" && !isClosed ? [] : [h("p", {}, h("strong", {}, "This node is not serving. "), report.slice(0, 1).flatMap((line) => sentence(line.text)))];
}
