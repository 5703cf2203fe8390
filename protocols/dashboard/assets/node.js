// Node: what this node holds and does, its peers, its settings, and the way out.

import { DATA_MEANS, ask, bytes, count, errorBox, h, isGone, micros, patchRows, plural, scroll, span, stateCell, table, text } from "./dom.js";
import { current, percent, shares } from "./chord.js";
import { colour, live, watch } from "./live.js";
import { log } from "./log.js";
import { panel } from "./view.js";

const readable = (value) => (typeof value === "number" ? count(value) : value);

function facts(pairs) {
  const values = pairs.map(() => h("dd"));
  const element = h("dl", { class: "facts" }, pairs.flatMap(([name], i) => [h("dt", {}, name), values[i]]));
  return { element, update: (x) => pairs.forEach(([, of], i) => text(values[i], readable(of(x)))) };
}

function drain() {
  const said = h("div", { "aria-live": "polite" });
  const go = h("button", { class: "danger", type: "button" }, "Hand over and leave");
  const stay = h("button", { type: "button" }, "Cancel");
  const dialog = h("dialog", { "aria-labelledby": "drain-title" }, h("h2", { id: "drain-title" }, "Drain this node?"),
    h("p", {}, "The node hands over all its data to the other nodes and leaves the ring. No data is lost, and the ring keeps serving. ",
      "The process keeps running; restart it to rejoin."),
    h("div", { class: "row" }, stay, go));
  const open = h("button", { class: "danger", type: "button", onclick: () => dialog.showModal() }, "Drain this node…");
  stay.addEventListener("click", () => dialog.close());
  go.addEventListener("click", async () => {
    dialog.close();
    open.disabled = true;
    said.replaceChildren(h("div", { class: "said note" }, "Handing over…"));
    const answer = await ask("leave", {});
    if (answer.error) {
      open.disabled = false;
      return said.replaceChildren(errorBox(answer.error));
    }
    const words = answer.clean ? "The node has handed over everything and left the ring."
      : "The node has left, but not all of its data found a new owner.";
    said.replaceChildren(h("div", { class: `said ${answer.clean ? "" : "note"}` }, words));
  });
  return h("section", { class: "card stack" }, h("h2", {}, "Leave the ring"),
    h("p", { class: "soft" }, "Drain the node to remove it permanently, or before maintenance if it has no data directory."), open, dialog, said);
}

const LINKS_MAX = 50;

/** The progress of a transfer, and the time that is left. */
function transferCells({ partitions, sent_bytes: sent, remaining_bytes: left, remaining_seconds: seconds, is_outrun: isOutrun }) {
  const words = `${bytes(sent)} of ${bytes(sent + left)}`;
  const bar = () => h("div", { class: "quota" }, words, h("progress", { max: 1, value: sent / (sent + left || 1), "aria-hidden": "true" }));
  return [
    { text: words, make: bar, title: `${plural(partitions, "partition")} left` },
    isOutrun ? { text: "outrun", title: "Writes are faster than the transfer", badge: "bad", cls: "num" }
      : { text: seconds === null ? "–" : span(seconds), cls: "num" },
  ];
}

/** What this node is sending to each member. Of a large ring, the links with a transfer or the most backlog. */
function links() {
  const t = table("Links", [["To"], ["Round trip", "num"], ["Rate", "num"], ["Backlog", "num"], ["Transfer"], ["Time left", "num"]]);
  const title = h("h2");
  const element = h("section", { class: "card", hidden: true }, title, scroll(t, "Links", " tall"));
  const rowOf = ({ node: key, overlay_address: address, link, transfer }) => ({
    key,
    cells: [
      { text: address, dot: colour(key) }, { text: micros(link?.round_trip_microseconds), cls: "num" },
      { text: link ? `${bytes(link.bytes_per_second)}/s` : "–", cls: "num" }, { text: bytes(link?.backlog_bytes), cls: "num" },
      ...(transfer ? transferCells(transfer) : ["–", { text: "–", cls: "num" }]),
    ],
  });
  const pending = (m) => (m.transfer?.remaining_bytes ?? 0) + (m.link?.backlog_bytes ?? 0);
  const update = (members) => {
    const linked = members.filter((m) => m.link || m.transfer), isCut = linked.length > LINKS_MAX;
    if (isCut) linked.sort((a, b) => pending(b) - pending(a));
    element.hidden = linked.length === 0;
    text(title, isCut ? `The ${LINKS_MAX} busiest links from this node` : "Links from this node");
    patchRows(t.body, linked.slice(0, LINKS_MAX).map(rowOf));
  };
  return { element, update };
}

export function node() {
  const title = h("h1", {}, "…");
  const who = facts([
    ["Node", (x) => x.status.node], ["Overlay address", (x) => x.status.address],
    ["State", (x) => x.status.phase], ["Ring", (x) => x.status.ring || "none"],
    ["Version", (x) => x.status.version], ["Uptime", (x) => span(x.status.uptime_seconds)],
    ["Share of the replicas", (x) => (live.chord ? percent(shares(live.chord).get(x.status.node)?.share ?? 0) : "–")],
    ["Keys stored", (x) => count(x.status.keys)], ["Leases stored", (x) => count(x.status.leases)],
    ["Left for data", ({ status: { memory: m } }) => `${bytes(m.data_bytes_free)} of ${bytes(m.data_bytes_max)}`],
    ["Memory in use", (x) => Object.entries(x.status.memory.classes).filter(([, n]) => n).map(([k, n]) => `${k} ${bytes(n)}`).join(", ") || "none"],
    ["Memory limit", (x) => bytes(x.status.bytes_max)],
    ["Resident memory", (x) => bytes(x.inside.resident_bytes)],
    ["Kind", (x) => x.status.durability.kind],
    ["Feature level", ({ status: { durability: d } }) => `${d.feature_level} of ${d.feature_level_max}`],
    ["Disk", ({ status: { durability: { disk } } }) => (disk ? `${bytes(disk.used_bytes)} used, ${bytes(disk.free_bytes)} free` : "none")],
    ["Last sync", ({ status: { durability: { disk } } }) => (disk ? micros(disk.last_sync_microseconds) : "–")],
  ]);
  const work = facts([
    ["Voting replicas", (x) => x.inside.replicas.voting], ["Replicas awaiting a snapshot", (x) => x.inside.replicas.receiving],
    ["Former replicas still retained", (x) => x.inside.replicas.former],
    ["Partitions led", (x) => x.inside.partitions_led], ["Operations in flight", (x) => x.inside.operations_open],
    ["Operations queued as leader", (x) => x.inside.operations_waiting],
    ["Log entries", (x) => x.inside.records_in_flight], ["Messages queued for peers", (x) => x.inside.messages_waiting],
    ["Outgoing snapshots", (x) => x.inside.handovers_running], ["Incoming snapshots", (x) => x.inside.replacements_running],
    ["Partitions to rebalance", (x) => x.inside.view_disagreements],
    ["Consensus rounds", (x) => Object.entries(x.inside.rounds).map(([k, n]) => `${k} ${count(n)}`).join(", ")],
  ]);
  const peers = table("Peers", [["Peer", "", "minmax(0, 1.3fr)"], ["Clients", "", "minmax(0, 1fr)"], ["State", "", "6rem"],
    ["Round trip", "num", "6rem"], ["Last seen", "num", "6rem"], ["Keys", "num", "5rem"], ["Data", "num", "6rem"]]);
  const sending = links();
  const checks = table("Readiness", [["Check"], ["State"], ["Reason"]]);
  const settings = table("Settings", [["Setting"], ["Value"], ["Source"]]);
  const settingsView = panel(scroll(settings, "Settings"));

  function update(what) {
    const state = live.state;
    if (!state || what === "feed") return;
    text(title, `Node ${state.status.address}`);
    who.update(state);
    work.update(state);
    sending.update(current(state.members));
    patchRows(checks.body, state.ready.map((c) => ({
      key: c.name, cells: [c.name, { text: c.ok ? "ok" : "not ok", badge: c.ok ? "good" : "bad" }, { text: c.reason, cls: "wrap" }],
    })));
    patchRows(peers.body, current(state.members).map((m) => ({
      key: m.node,
      cells: [
        { text: m.overlay_address + (m.is_self ? " (this node)" : ""), dot: colour(m.node) },
        m.client_address ? { text: m.client_address, href: `http:${"//"}${m.client_address}/#node`, cls: "wide" } : "–",
        stateCell(m),
        { text: m.is_self || isGone(m) ? "–" : micros(m.round_trip_microseconds), cls: "num" },
        { text: m.is_self ? "–" : `${m.heard_ago_milliseconds < 60000 ? `${(m.heard_ago_milliseconds / 1000).toFixed(1)} s` : span(Math.round(m.heard_ago_milliseconds / 60000) * 60)} ago`, cls: "num" },
        { text: count(m.keys), cls: "num" }, { text: bytes(m.data_bytes), cls: "num" },
      ],
    })));
  }

  ask("settings").then((answer) => settingsView.show(answer) && patchRows(settings.body, answer.settings.map((x) => ({
    key: x.name, cells: [
      { text: "", cls: "wrap", mark: x.name, make: () => h("div", {}, h("code", {}, x.name), h("div", { class: "soft small" }, x.help)) },
      { text: x.value || "–", cls: "value-of" }, x.origin,
    ],
  }))));
  update("all");
  const stop = watch(update);
  const tail = log();
  const element = h("div", {}, h("div", { class: "card" }, title, h("p", { class: "soft" },
    "Command line: ", h("code", {}, `kvnode status --endpoint ${location.host}`))),
  h("div", { class: "grid two" }, h("section", { class: "card" }, h("h2", {}, "This node"), who.element),
    h("section", { class: "card" }, h("h2", {}, "Internals"), work.element)),
  h("section", { class: "card" }, h("h2", {}, "Peers"), scroll(peers, "Peers", " tall"), h("p", { class: "soft small aside" }, DATA_MEANS)), sending.element,
  h("div", { class: "grid two" }, h("section", { class: "card" }, h("h2", {}, "Readiness"), scroll(checks, "Readiness")), drain()),
  tail.element, h("section", { class: "card" }, h("h2", {}, "Settings"), settingsView.element));
  return { element, close: () => { stop(); tail.close(); } };
}
node.title = "Node";
