// The ring's nodes as the pages show them: in the order of their positions, each with its share and its Chord neighbours.

import { stateCell } from "./dom.js";

/**
 * @typedef {object} RingNode A member as the node reports it, with these fields added.
 * @property {number} at Its position as a part of the circle.
 * @property {number} partitions The partitions of which it has a replica.
 * @property {number} share Its part of all replicas.
 * @property {number} dataShare Its part of all data. In an empty ring, that is its part of the replicas.
 * @property {number} leads The partitions that it leads.
 * @property {string} health Its state or its first problem.
 * @property {"well" | "troubled" | "down"} tone
 * @property {string} colour The class of its zone's colour.
 */

const POSITION_BITS = 128;
const ZONE_COLOURS = ["k0", "k1", "k3", "k5", "k4", "k6", "k9", "k11", "k10"];

/** @type {(part: number) => string} */
export const percent = (part) => `${(part * 100).toFixed(part > 0 && part < 0.01 ? 2 : 1)} %`;

/** An address without the default port. @type {(address: string) => string} */
export const brief = (address) => address.replace(/:14195$/, "");

/** A position as a part of the circle. @type {(position: string) => number} */
export const partOfCircle = (position) => parseInt(position.slice(0, 8), 16) / 2 ** 32;

const isUp = (m) => m.state === "alive" || m.state === "leaving";

/** The members without those that have left, and without dead processes that were restarted without their data. @type {(members: object[]) => object[]} */
export function current(members) {
  const taken = new Set(members.filter(isUp).map((m) => m.overlay_address));
  return members.filter((m) => m.state !== "left" && !(m.state === "dead" && !m.is_absent && taken.has(m.overlay_address)));
}

/** The share of each holder of replicas, by node. @type {(chord: object) => Map<string, {partitions: number, share: number, leads: number}>} */
export function shares({ holders, leaders }) {
  const total = holders.reduce((sum, x) => sum + x.partitions, 0);
  const all = holders.map(({ partitions }) => ({ partitions, share: partitions / total, leads: 0 }));
  for (const i of leaders) if (i !== null) all[i].leads += 1;
  return new Map(holders.map((x, i) => [x.node, all[i]]));
}

/** @type {(members: object[], chord: object) => RingNode[]} */
export function ringNodes(members, chord) {
  const held = shares(chord), all = current(members);
  const zones = [...new Set(all.map((m) => m.zone).filter(Boolean))].sort();
  const colours = new Map(zones.map((zone, i) => [zone, ZONE_COLOURS[i % ZONE_COLOURS.length]]));
  const total = all.reduce((sum, m) => sum + m.data_bytes, 0);
  return all.map((m) => {
    const health = stateCell(m).text, dataShare = total ? m.data_bytes / total : held.get(m.node)?.share ?? 0;
    return {
      ...m, partitions: 0, share: 0, leads: 0, ...held.get(m.node), dataShare, health, at: partOfCircle(m.end),
      tone: !isUp(m) ? "down" : health === "alive" ? "well" : "troubled", colour: colours.get(m.zone) ?? (zones.length ? "k7" : "k0"),
    };
  }).sort((a, b) => (a.end < b.end ? -1 : 1));
}

/**
 * The nodes that share a partition with a node, and how few of them have to fail together with it to stop a partition.
 * @type {(nodes: RingNode[], node: RingNode, chord: object) => {partners: RingNode[], fatal: number}}
 */
export function partners(nodes, node, { holders, groups }) {
  const own = holders.findIndex((x) => x.node === node.node), shared = groups.filter((group) => group.includes(own));
  const ids = new Set(shared.flat().map((i) => holders[i].node));
  return { partners: nodes.filter((n) => n !== node && ids.has(n.node)), fatal: Math.min(...shared.map((group) => Math.ceil(group.length / 2) - 1)) };
}

/**
 * A node's successors and fingers. Only the node that serves the page reports its tables. Those of another are what they
 * converge to: the next nodes clockwise, and beyond them the first node at each distance that is a power of two.
 * @type {(nodes: RingNode[], node: RingNode, chord: object) => {successors: RingNode[], fingers: RingNode[]}}
 */
export function neighbours(nodes, node, chord) {
  if (node.is_self) {
    const known = (ids) => ids.flatMap((id) => nodes.find((n) => n.node === id && n !== node) ?? []);
    return { successors: known(chord.successors), fingers: known(chord.fingers) };
  }
  const i = nodes.indexOf(node);
  const after = node.state === "dead" ? [] : [...nodes.slice(i + 1), ...nodes.slice(0, i)].filter((n) => n.state !== "dead");
  const magnitude = (n) => BigInt.asUintN(POSITION_BITS, BigInt(`0x${n.end}`) - BigInt(`0x${node.end}`)).toString(2).length;
  const fingers = after.filter((n, j) => j >= chord.successors_max && magnitude(n) > magnitude(after[j - 1]));
  return { successors: after.slice(0, chord.successors_max), fingers };
}
