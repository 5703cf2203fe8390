// What the ring's picture shows besides ownership, as a legend that also says it in words.

import { h, plural } from "./dom.js";

/** The colours of zones, which differ from those of the first nodes. */
const ZONE_COLOURS = [3, 5, 6, 4, 11, 7, 9, 8, 10];

/** The number of each zone's colour, by name. */
export function zoneColours(members) {
  const zones = [...new Set(members.map((m) => m.zone).filter(Boolean))].sort();
  return new Map(zones.map((zone, i) => [zone, ZONE_COLOURS[i % ZONE_COLOURS.length]]));
}

export const impairmentText = (member) => member.impairment.replace("_", " ");

/** The legend, and a function that brings it up to date. */
export function legend() {
  const element = h("ul", { class: "legend", id: "legend", "aria-label": "Legend" });
  let shown = "";
  function update(zones, { impaired, relayed_links: links }, lostRanges) {
    const items = [
      ...[...zones].map(([zone, colour]) => [`k${colour}`, `zone ${zone}`]),
      ...(lostRanges ? [["lost", `${plural(lostRanges, "range")} without a live owner`]] : []),
      ...impaired.map((m) => ["impaired", `${m.overlay_address} is impaired: ${impairmentText(m)}`]),
      ...links.map(([a, b]) => ["relayed", `the link between ${a.overlay_address} and ${b.overlay_address} is relayed`]),
    ];
    if (JSON.stringify(items) === shown) return;
    shown = JSON.stringify(items);
    element.replaceChildren(...items.map(([cls, words]) => h("li", {}, h("i", { class: cls }), words)));
  }
  return { element, update };
}
