// Ring: the picture, where a key is, the chosen node's neighbours, and the table of nodes.

import { brief, neighbours, partOfCircle, partners, percent, ringNodes } from "./chord.js";
import { DATA_MEANS, ask, bytes, count, errorBox, h, plural } from "./dom.js";
import { entries, legend } from "./legend.js";
import { live, watch } from "./live.js";
import { nodeTable } from "./nodes.js";
import { picture } from "./picture.js";
import { remember } from "./route.js";
import { labelled, poll, task, textInput } from "./view.js";

const TRANSFERS_MS = 1000;
const NO_TRANSFERS = { transfers: [], members_unknown: 0 };

const nameOf = (n) => brief(n.overlay_address);

/** The chosen node and its neighbours, as entries of a legend. */
function neighbourEntries(node, { successors, fingers, partners: sharing, fatal }) {
  const list = (all) => all.map(nameOf).join(", ");
  const risk = fatal === 0 ? "Some keys stop if it fails. It shares them with" : `It must not fail together with ${fatal === 1 ? "any" : fatal} of`;
  const about = ["chosen", `${nameOf(node)} at ${node.end.slice(0, 8)}… holds ${plural(node.partitions, "partition")} and leads ${count(node.leads)}`];
  if (!successors.length) return [about];
  return [about, ...(sharing.length ? [["partner", `${risk}: ${list(sharing)}`]] : []), ["successor", `Successors: ${list(successors)}`], ["finger", fingers.length ? `Fingers: ${list(fingers)}` : "No fingers beyond the successors"],
    ["", node.is_self ? "These are this node's own tables." : "These are computed from the members' positions. The node's own dashboard shows its tables."]];
}

/** A located key's partition, its replicas without repetitions, its leader if one is known, and the steps of its lookup. */
function placeOf({ partition, replicas, position, lookup_path: path, explanation }) {
  const holders = [...new Map(replicas.filter((r) => r.node !== "-").map((r) => [r.node, r])).values()];
  const steps = path.slice(1).map((n, i) => ({ kind: "lookup", from: path[i].node, to: n.node }));
  return { partition, holders, steps, explanation, at: partOfCircle(position), leader: live.chord.holders[live.chord.leaders[partition]]?.node };
}

function placeEntries({ holders, leader, explanation }, nodes) {
  const entry = (r) => {
    const n = nodes.find((x) => x.node === r.node), notes = [n?.zone && `zone ${n.zone}`, n?.tone !== "well" && (n?.health ?? "gone")].filter(Boolean);
    return [r.node === leader ? "leader" : "replica", `${r.node === leader ? "Leader" : "Replica"} ${nameOf(r)}${notes.length ? ` (${notes.join(", ")})` : ""}`];
  };
  const [position, ...reasons] = explanation, lookup = reasons.pop();
  return [["position", position], ...(leader ? [] : [["", "It has no leader that this node knows of."]]),
    ...holders.map(entry).sort((a, b) => a[0].localeCompare(b[0])), ...reasons.map((words) => ["", words]), ["lookup", lookup]];
}

/** @type {(params: Record<string, string>) => {element: Element, close: () => void}} */
export function ring(params) {
  const drawing = picture(), tip = h("div", { class: "tip", hidden: true }), frame = h("div", { class: "picture" }, drawing.element, tip);
  const key = textInput("find", { value: params.key }), failure = h("div");
  const [explained, related, found] = ["Legend", "Chosen node", "Replicas of the key"].map(legend);
  const table = nodeTable((node) => choose(node ?? pinned), pin);
  const locating = task(), surveying = task();
  let nodes = [], listed = [], located = null, survey = NO_TRANSFERS, pinned = params.node ?? null, chosen = pinned;

  function draw() {
    if (!nodes.length || !frame.clientWidth) return;
    const { status } = live.state, node = nodes.find((n) => n.node === chosen);
    const near = node && { ...neighbours(nodes, node, live.chord), ...partners(nodes, node, live.chord) }, place = located && placeOf(located);
    const towards = (kind, all) => all.map((n) => ({ kind, from: chosen, to: n.node }));
    drawing.place(nodes, frame.clientWidth);
    drawing.mark({
      events: [...status.availability.relayed_links.map(([a, b]) => ({ kind: "broken", from: a.node, to: b.node })),
        ...survey.transfers.map(({ from, to, is_outrun: isOutrun }) => ({ kind: isOutrun ? "outrun" : "transfer", from, to }))],
      lines: [...(near ? [...towards("successor", near.successors), ...towards("finger", near.fingers)] : []),
        ...(place?.holders ?? []).map((r) => ({ kind: r.node === place.leader ? "leader" : "replica", from: null, to: r.node })), ...(place?.steps ?? [])],
      ringed: [["chosen", chosen], ...(near?.partners ?? []).map((n) => ["partner", n.node])],
      position: place?.at ?? null,
      centre: place ? [["key", `partition ${place.partition}`]] : node || survey.transfers.length ? [] : summary(status),
    });
    drawing.element.setAttribute("aria-label", `The ring: ${status.sentence}. The table has the same information.`);
    explained.update(entries(nodes, status.availability, survey));
    related.update(node ? neighbourEntries(node, near) : []);
    found.update(place ? placeEntries(place, nodes) : []);
  }

  function summary({ availability: { partitions_without_quorum: lost } }) {
    const up = nodes.filter((n) => n.tone !== "down").length, all = plural(live.chord.leaders.length, "partition");
    return [["title", `${up < nodes.length ? `${count(up)} of ` : ""}${plural(nodes.length, "node")}`],
      ...(lost ? [["bad", `${count(lost)} of ${all}`], ["bad", "without a quorum"]] : [["", all]])];
  }

  function choose(node) {
    if (node === chosen) return;
    chosen = node;
    table.point(node);
    draw();
  }

  /** Keeps a node chosen when the pointer leaves it, or ends that. */
  function pin(node) {
    pinned = node === pinned ? null : node;
    remember({ node: pinned });
    choose(pinned);
  }

  function update(what) {
    if (!live.state || !live.chord || what === "feed") return;
    // The members of a large ring come less often than the rest.
    if (listed[0] !== live.state.members || listed[1] !== live.chord) {
      listed = [live.state.members, live.chord];
      nodes = ringNodes(...listed);
      table.list(nodes, chosen);
    }
    if (what !== "state") locating.start(locate);
    draw();
  }

  async function locate(signal) {
    const answer = key.value ? await ask("locate", { key: key.value }, signal) : {};
    if (signal.aborted) return;
    located = answer.replicas ? answer : null;
    failure.replaceChildren(answer.error ? errorBox(answer.error) : "");
    draw();
  }

  drawing.element.addEventListener("pointermove", (e) => {
    const id = drawing.nodeAt(e), n = nodes.find((x) => x.node === id), box = frame.getBoundingClientRect();
    choose(id ?? pinned);
    tip.hidden = !n;
    if (!n) return;
    tip.replaceChildren(h("strong", {}, n.overlay_address), h("br"), `${n.health}${n.zone ? `, zone ${n.zone}` : ""}`,
      h("br"), `${percent(n.dataShare)} of the data: ${plural(n.keys, "key")}, ${bytes(n.data_bytes)}`, h("br"), `${percent(n.share)} of the replicas`);
    tip.style.left = `${Math.max(0, Math.min(e.clientX - box.x + 14, box.width - tip.offsetWidth))}px`;
    tip.style.top = `${e.clientY - box.y + 14}px`;
  });
  drawing.element.addEventListener("pointerleave", () => { tip.hidden = true; choose(pinned); });
  drawing.element.addEventListener("click", (e) => pin(drawing.nodeAt(e)));
  key.addEventListener("input", () => { remember({ key: key.value || undefined }); locating.start(locate); });
  // Drawing changes the frame's height, which an observer must not do in its own callback.
  const resizing = new ResizeObserver(() => requestAnimationFrame(draw));
  resizing.observe(frame);
  surveying.start((signal) => poll(signal, () => (live.isConnected ? ask("transfers", undefined, signal) : NO_TRANSFERS), (answer) => {
    survey = answer.error ? NO_TRANSFERS : answer;
    draw();
  }, TRANSFERS_MS));

  const stop = watch(update);
  const element = h("div", { class: "grid two", id: "ring" },
    h("section", { class: "card" }, h("h1", {}, "Ring"),
      h("p", { class: "soft small" }, "Each node is at its Chord position, and its area is its share of the data. Choose one to see its successors, its fingers and the nodes that share its data."),
      frame, explained.element, h("div", { class: "lines-of" }, related.element)),
    h("div", {}, h("section", { class: "card" }, labelled("Locate a key or collection", key), failure, h("div", { class: "lines-of", "aria-live": "polite" }, found.element)),
      h("section", { class: "card" }, h("h2", {}, "Nodes"), table.element, h("p", { class: "soft small aside" }, DATA_MEANS))));
  queueMicrotask(() => update("all"));
  return { element, close: () => { stop(); resizing.disconnect(); locating.stop(); surveying.stop(); } };
}
ring.title = "Ring";
