// The legend of the ring's picture, which also says in words what happens in it.

import { brief } from "./chord.js";
import { bytes, count, h, plural } from "./dom.js";

/** The most entries of one kind. */
const LISTED_MAX = 6;

const capped = (items, what) => (items.length > LISTED_MAX ? [...items.slice(0, LISTED_MAX), ["", `and ${plural(items.length - LISTED_MAX, `more ${what}`)}`]] : items);

/** One entry for each receiver. */
function transferItems(nodes, transfers) {
  return nodes.flatMap((n) => {
    const incoming = transfers.filter((t) => t.to === n.node), sum = (field) => incoming.reduce((all, t) => all + t[field], 0);
    const isOutrun = incoming.some((t) => t.is_outrun);
    const words = `${brief(n.overlay_address)} is receiving ${plural(sum("partitions"), "partition")}, ${bytes(sum("remaining_bytes"))} left`;
    return incoming.length ? [[isOutrun ? "outrun" : "transfer", isOutrun ? `${words}; writes are faster` : words]] : [];
  });
}

/** The data is called uneven if some nodes have this part of it, and each has this many times as much as any other. */
const UNEVEN_SHARE = 0.8, UNEVEN_FACTOR = 4;
/** A ring with less data is uneven by chance. */
const UNEVEN_BYTES_MIN = 1 << 20;

/** An entry about the few nodes that hold most of the data, if there are such. */
function unevenItems(nodes) {
  const sizes = nodes.filter((n) => n.partitions && n.tone !== "down").map((n) => n.data_bytes).sort((a, b) => b - a);
  const total = sizes.reduce((sum, size) => sum + size, 0);
  for (let few = 1, held = sizes[0]; few < sizes.length && total >= UNEVEN_BYTES_MIN; held += sizes[few], few += 1) {
    if (held < UNEVEN_SHARE * total || sizes[few - 1] < UNEVEN_FACTOR * sizes[few]) continue;
    const words = `${count(few)} of ${count(sizes.length)} nodes ${few === 1 ? "holds" : "hold"} ${Math.floor(100 * held / total)} % of the data.`;
    return [["", `${words} Plain keys spread over the ring, but a collection stays on the nodes of one partition.`]];
  }
  return [];
}

/** The entries as [class, words]. @type {(nodes: import("./chord.js").RingNode[], availability: object, survey: object) => string[][]} */
export function entries(nodes, { impaired, relayed_links: links }, { transfers, members_unknown: unknown }) {
  const zones = new Map(nodes.filter((n) => n.zone).map((n) => [n.zone, n.colour])), down = nodes.filter((n) => n.tone === "down").length;
  return [
    ...capped([...zones.keys()].sort().map((zone) => [`disc ${zones.get(zone)}`, `zone ${zone}`]), "zone"),
    ["disc self", "this node"],
    ...unevenItems(nodes),
    ...(down ? [["disc down", `${plural(down, "node")} down`]] : []),
    ...capped(impaired.map((m) => ["disc troubled", `${brief(m.overlay_address)} is impaired: ${m.impairment.replace("_", " ")}`]), "node"),
    ...capped(links.map(([a, b]) => ["broken", `broken link, relayed: ${brief(a.overlay_address)} – ${brief(b.overlay_address)}`]), "broken link"),
    ...capped(transferItems(nodes, transfers), "receiver"),
    ...(unknown ? [["", `transfers from ${plural(unknown, "other node")} are not shown`]] : []),
  ];
}

/** A list of entries, and a function that brings it up to date. @type {(label: string) => {element: Element, update: (items: string[][]) => void}} */
export function legend(label) {
  const element = h("ul", { class: "legend", "aria-label": label });
  let shown = "";
  function update(items) {
    if (JSON.stringify(items) === shown) return;
    shown = JSON.stringify(items);
    element.replaceChildren(...items.map(([cls, words]) => h("li", {}, cls && h("i", { class: cls }), words)));
  }
  return { element, update };
}
