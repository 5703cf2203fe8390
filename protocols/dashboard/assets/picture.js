// The Chord ring as a picture. Positions run clockwise from the top, and each node is a disc whose area is its share of the data.

import { brief, percent } from "./chord.js";
import { s } from "./dom.js";

/** @typedef {import("./chord.js").RingNode} RingNode */
/** @typedef {{kind: string, from: string | null, to: string}} Line Between two nodes, or from the key in the centre. */

const FULL = 2 * Math.PI;
/** The size of a label's characters, in pixels. */
const CHARACTER = 7.4, LINE = 15;
/** Up to this many nodes have horizontal labels of several lines. More are named along their radius while there is room. */
const FEW = 12;
/** A narrower picture shows zones by colour alone. */
const WIDE = 480;
/** The disc of a node without data, in pixels. */
const RADIUS_MIN = 4;
const LINE_KINDS = ["successor", "finger", "transfer", "outrun", "lookup"];

const clamp = (x, least, most) => Math.min(Math.max(x, least), most);
const polar = (angle, distance) => [Math.sin(angle) * distance, -Math.cos(angle) * distance];
const clipped = (words, most) => (words.length > most ? `${words.slice(0, most - 1)}…` : words);

/** The nodes' angles. Nodes that would cover each other are moved apart, in their order. @type {(nodes: RingNode[], gap: number) => number[]} */
function angles(nodes, gap) {
  const all = nodes.map((n) => n.at * FULL);
  for (let round = 0, isCrowded = all.length > 1; isCrowded && round < 50; round += 1) {
    isCrowded = false;
    for (let i = 0; i < all.length; i += 1) {
      const next = (i + 1) % all.length, lack = gap - (all[next] + (next ? 0 : FULL) - all[i]);
      if (lack < gap / 50) continue;
      all[i] -= lack / 2;
      all[next] += lack / 2;
      isCrowded = true;
    }
  }
  return all;
}

/** The angle of a position, which keeps its order with the nodes although those were moved apart. @type {(at: number, spots: object[]) => number} */
function angleOf(at, spots) {
  const next = spots.findIndex((spot) => spot.part >= at), after = spots.at(Math.max(next, 0)), before = spots.at(Math.max(next, 0) - 1);
  const arc = (after.part - before.part + 1) % 1 || 1, sweep = (after.angle - before.angle + FULL) % FULL || FULL;
  return before.angle + ((at - before.part + 1) % 1) / arc * sweep;
}

/** A pointer from inside the circle at a position. */
function pointer(at, { spots, radius }) {
  const turn = angleOf(at, [...spots.values()]) / FULL * 360;
  return s("path", { class: "position", transform: `rotate(${turn})`, d: `M0 ${-radius}l7 16h-14z` });
}

/** Addresses of at most `most` characters. Longer ones lose the parts that all have in common first. @type {(nodes: RingNode[], most: number) => string[]} */
function names(nodes, most) {
  const full = nodes.map((n) => brief(n.overlay_address));
  if (full.every((name) => name.length <= most)) return full;
  let common = full[0].replace(/[^.:]*$/, "");
  while (!full.every((name) => name.startsWith(common))) common = common.replace(/[^.:]*.$/, "");
  return full.map((name) => name.slice(Math.max(0, common.length - 1))).map((name) => (name.length > most ? `…${name.slice(1 - most)}` : name));
}

/** Where everything goes in a picture of this width. @type {(nodes: RingNode[], width: number) => object} */
function layout(nodes, width) {
  const isFew = nodes.length <= FEW, most = Math.floor(clamp(width * (isFew ? 0.19 : 0.15) / CHARACTER, 9, 17));
  const isNamed = isFew || nodes.length * (LINE + 4) < FULL * (width / 2 - most * CHARACTER);
  const labels = !isNamed ? [] : names(nodes, most).map((name, i) => {
    const n = nodes[i], second = n.tone !== "well" ? n.health : n.kind === "gateway" ? n.kind : percent(n.dataShare);
    return (isFew ? [name, width >= WIDE && n.zone, second] : [name]).filter(Boolean).map((words) => clipped(words, most));
  });
  const longest = Math.max(0, ...labels.flat().map((words) => words.length)) * CHARACTER;
  const largest = clamp(width * 0.8 / nodes.length, 1.6, width / 26), margin = largest + 11;
  const radius = Math.min(width / 2 - margin - longest, width * (isFew ? 0.36 : 0.47));
  const share = Math.max(...nodes.map((n) => n.dataShare)) || 1, fitting = Math.min(largest, Math.max(1.6, radius * 2.1 / nodes.length));
  const gap = Math.min(0.5, 0.7 * FULL / nodes.length);
  const spots = new Map(angles(nodes, gap).map((angle, i) => [nodes[i].node, {
    angle, part: nodes[i].at, at: polar(angle, radius), label: labels[i],
    r: Math.max(nodes[i].tone === "well" ? Math.min(RADIUS_MIN, 0.4 * fitting) : 0.75 * fitting, fitting * Math.sqrt(nodes[i].dataShare / share)),
  }]));
  const height = isFew ? 2 * (radius + margin + Math.max(0, ...labels.map((lines) => lines.length)) * LINE) : width;
  return { spots, radius, height, isFew, reach: radius + fitting + 9 };
}

function label({ angle, label: lines }, { isFew, reach }) {
  const [x, y] = polar(angle, reach), [dx, dy] = polar(angle, 1);
  if (!isFew) {
    const turn = angle / FULL * 360 + (dx < 0 ? 90 : -90);
    return s("text", { class: "radial", transform: `translate(${x} ${y}) rotate(${turn})`, "text-anchor": dx < 0 ? "end" : "start" }, s("tspan", {}, lines[0]));
  }
  const top = y + (dy * lines.length - lines.length + 1) * LINE / 2;
  return s("text", { "text-anchor": dx > 0.2 ? "start" : dx < -0.2 ? "end" : "middle" }, lines.map((words, i) => s("tspan", { x, y: top + i * LINE }, words)));
}

const cross = ([x, y], arm) => s("path", { class: "cross", d: `M${x - arm} ${y - arm}l${2 * arm} ${2 * arm}m0 ${-2 * arm}l${-2 * arm} ${2 * arm}` });

const halo = (cls, { at: [cx, cy], r }) => s("circle", { class: cls, cx, cy, r: r + 4 });

function disc(n, plan) {
  const spot = plan.spots.get(n.node), [cx, cy] = spot.at, r = n.tone === "well" ? spot.r : Math.max(spot.r, 5);
  return s("g", { class: `node ${n.tone}${n.is_self ? " self" : ""}`, "data-node": n.node },
    n.tone === "troubled" && s("circle", { class: "warning", cx, cy, r: r + 3 }),
    s("circle", { class: n.tone === "down" ? "hollow" : n.colour, cx, cy, r }),
    n.tone === "down" ? cross(spot.at, r * 0.4) : n.is_self && s("circle", { class: "pip", cx, cy, r: r * 0.3 }), spot.label && label(spot, plan));
}

/** A line, which ends at the edge of its discs. The further apart they are, the closer it passes to the centre. */
function curve({ kind, from, to }, { spots, radius }) {
  const a = spots.get(from), b = spots.get(to);
  if (!b || (from !== null && !a)) return [];
  const edge = ({ at: [x, y], r }, [cx, cy]) => {
    const part = (r + 3) / Math.hypot(cx - x, cy - y);
    return [x + (cx - x) * part, y + (cy - y) * part];
  };
  if (!a) return [s("path", { class: kind, d: `M0 0L${edge(b, [0, 0])}` })];
  const apart = (b.angle - a.angle + 3 * Math.PI) % FULL - Math.PI;
  const via = polar(a.angle + apart / 2, radius * (0.72 - Math.min(1, Math.abs(apart) / 2.4) * (kind === "broken" ? 0.1 : 0.4)));
  const [start, end] = [edge(a, via), edge(b, via)];
  const path = s("path", { class: kind, d: `M${start}Q${via} ${end}`, "marker-end": LINE_KINDS.includes(kind) && `url(#to-${kind})` });
  return kind === "broken" ? [path, cross([0, 1].map((i) => (start[i] + 2 * via[i] + end[i]) / 4), 6)] : [path];
}

const arrow = (kind) => s("marker", { id: `to-${kind}`, viewBox: "0 0 8 8", refX: 7, refY: 4, markerWidth: 9, markerHeight: 9, markerUnits: "userSpaceOnUse", orient: "auto" },
  s("path", { class: kind, d: "M0 0L8 4L0 8z" }));

/** A group that is rebuilt only when what it shows has changed, which keeps its animations running. */
function layer(cls) {
  const element = s("g", { class: cls });
  let shown = "";
  function show(what, make) {
    const now = JSON.stringify(what);
    if (now !== shown) element.replaceChildren(...make());
    shown = now;
  }
  return { element, show };
}

/** The picture. `place` sets its nodes, `mark` what is drawn between them, and `nodeAt` finds the node near a pointer event. */
export function picture() {
  const [track, faults, routes, discs, marks] = ["track", "lines", "lines", "nodes", "marks"].map(layer);
  const element = s("svg", { id: "picture", role: "img" }, s("defs", {}, LINE_KINDS.map(arrow)), [track, faults, routes, discs, marks].map((l) => l.element));
  let plan = null, placed = "", version = 0;

  /** @type {(nodes: RingNode[], width: number) => void} */
  function place(nodes, width) {
    const now = JSON.stringify([width, nodes.map((n) => [n.node, n.end, percent(n.dataShare), n.health, n.zone, n.colour])]);
    if (now === placed) return;
    placed = now;
    version += 1;
    plan = layout(nodes, width);
    element.setAttribute("viewBox", `${-width / 2} ${-plan.height / 2} ${width} ${plan.height}`);
    track.show(version, () => [s("circle", { r: plan.radius }), s("path", { d: `M0 ${-plan.radius - 6}v12` })]);
    discs.show(version, () => nodes.map((n) => disc(n, plan)));
  }

  /** @type {(what: {events: Line[], lines: Line[], ringed: string[][], position: number | null, centre: string[][]}) => void} */
  function mark({ events, lines, ringed, position, centre }) {
    faults.show([version, events], () => events.flatMap((line) => curve(line, plan)));
    routes.show([version, lines], () => lines.flatMap((line) => curve(line, plan)));
    marks.show([version, ringed, position, centre], () => [
      ...ringed.filter(([, node]) => plan.spots.has(node)).map(([cls, node]) => halo(cls, plan.spots.get(node))),
      ...(position === null ? [] : [pointer(position, plan)]),
      ...(centre[0]?.[0] === "key" ? [s("rect", { x: -62, y: -15, width: 124, height: 30, rx: 15 })] : []),
      ...centre.map(([cls, words], i) => s("text", { class: cls, y: (i - (centre.length - 1) / 2) * 22 }, words)),
    ]);
  }

  /** @type {(event: PointerEvent) => string | null} */
  function nodeAt(event) {
    const box = element.getBoundingClientRect(), x = event.clientX - box.x - box.width / 2, y = event.clientY - box.y - box.height / 2;
    let best = event.target.closest(".node")?.dataset.node ?? null, least = best ? 0 : 24;
    for (const [node, { at }] of plan?.spots ?? []) {
      const distance = Math.hypot(at[0] - x, at[1] - y);
      if (distance < least) [best, least] = [node, distance];
    }
    return best;
  }

  return { element, place, mark, nodeAt };
}
