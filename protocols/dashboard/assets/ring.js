// Ring: the picture, where a key is, and the table beside it.

import { ask, bytes, errorBox, h, plural } from "./dom.js";
import { brief, nodeTable } from "./nodes.js";
import { arcAt, arcsOf, COLOURED_MAX, draw, fraction, partnersOf, percent } from "./picture.js";
import { impairmentText, legend, zoneColours } from "./legend.js";
import { colour, live, watch } from "./live.js";
import { remember } from "./route.js";

const LOADS = { none: () => 1, keys: (m) => m.keys, bytes: (m) => m.bytes };

export function ring(params) {
  const canvas = h("canvas", { role: "img", "aria-label": "The ring", id: "picture" });
  const tip = h("div", { class: "tip", hidden: true });
  const key = h("input", { id: "find", autocomplete: "off", spellcheck: "false", value: params.key });
  const load = h("select", { id: "load" }, h("option", { value: "none" }, "nothing"),
    h("option", { value: "keys" }, "keys"), h("option", { value: "bytes" }, "data"));
  load.value = Object.hasOwn(LOADS, params.load) ? params.load : "bytes";
  const explained = legend();
  const found = h("div", { "aria-live": "polite" });
  const note = h("p", { class: "soft small" }, "Each arc is a range of one replica, in the colour of its node. Select a node to see which others share its data.");
  const look = { chosen: null, partners: new Set(), shares: new Map() };
  const nodes = nodeTable(look, (node) => choose(node ?? pinned), pin);
  let arcs = [], marks = [], isDrawing = false, willList = false, listed = null, pinned = params.node ?? null;

  const members = () => live.state?.members ?? [];

  /** Draws with the next frame, the first time at once; the table is filled after the picture. */
  function paint({ began = performance.now(), isListing = false } = {}) {
    willList ||= isListing;
    if (isDrawing || !live.state || !live.ring || !canvas.isConnected) return;
    isDrawing = true;
    const go = () => {
      isDrawing = false;
      picture();
      canvas.dataset.took = String(performance.now() - began);
      // When the page was opened is 0 on this clock.
      canvas.dataset.first ??= `${canvas.dataset.took} ${performance.now()}`;
      if (!willList) return;
      willList = false;
      setTimeout(() => nodes.list(members()));
      listed = members();
    };
    if (canvas.dataset.first) requestAnimationFrame(go);
    else go();
  }

  function picture() {
    const { chosen, partners } = look;
    const of = LOADS[load.value];
    const loads = new Map(members().map((m) => [m.node, of(m)]));
    const most = Math.max(0, ...loads.values());
    const { availability } = live.state.status, zones = zoneColours(members());
    const impaired = new Map(availability.impaired.map((m) => [m.node, impairmentText(m)]));
    explained.update(zones, availability, live.ring.pieces.filter((p) => !p.live).length);
    const self = members().find((m) => m.is_self);
    const isLarge = members().length > COLOURED_MAX;
    const own = arcs.find((a) => a.node === self?.node);
    draw(canvas, {
      arcs, replicas: live.ring.replication_factor, states: new Map(members().map((m) => [m.node, m.state])),
      chosen, partners, marks, impaired,
      zones: new Map(members().map((m) => [m.node, zones.get(m.zone)])),
      links: availability.relayed_links.map((ends) => ends.map((end) => end.node)),
      labels: new Map(members().map((m) => [m.node, [brief(m.overlay_address), impaired.get(m.node) ?? (m.state === "alive" ? bytes(m.bytes) : m.is_absent ? "absent" : m.state)]])),
      // Where the request enters the ring, unless this node is the home itself.
      start: own && marks.some((m) => m.isHome && m.node !== self.node) ? (own.from + own.to) / 2 : null,
      colour: (node) => (isLarge ? (node === chosen ? 2 : partners.has(node) ? 1 : 0) : Number(colour(node).slice(1))),
      scale: (node) => (!most ? 1 : 0.15 + 0.85 * (loads.get(node) ?? 0) / most),
      title: plural(live.state.status.members_alive, "node"),
      subtitle: plural(live.ring.pieces.length, "range"),
    });
    const label = `The ring: ${live.state.status.sentence}; ${plural(live.ring.pieces.length, "range")}. The table has the same information.`;
    if (canvas.getAttribute("aria-label") !== label) canvas.setAttribute("aria-label", label);
  }

  function choose(node) {
    if (node === look.chosen) return;
    const before = look.partners;
    look.chosen = node;
    look.partners = node ? partnersOf(arcs, node) : new Set();
    paint();
    nodes.point(before);
  }

  /** Keeps a node chosen when the pointer leaves it, or ends that. */
  function pin(node) {
    pinned = node === pinned ? null : node;
    remember({ node: pinned });
    choose(node);
  }

  function update(what) {
    const began = performance.now();
    if ((what === "ring" || what === "all") && live.ring) {
      arcs = arcsOf(live.ring);
      look.chosen ??= pinned;
      if (look.chosen) look.partners = partnersOf(arcs, look.chosen);
      look.shares = new Map();
      for (const a of arcs) look.shares.set(a.node, (look.shares.get(a.node) ?? 0) + a.to - a.from);
      if (key.value) locate();
    }
    if (what === "feed") return;
    // The members of a large ring come less often than the rest.
    paint({ began, isListing: what !== "state" || members() !== listed });
  }

  async function locate() {
    const name = key.value;
    const answer = name ? await ask("locate", { key: name }) : null;
    if (name !== key.value) return;
    if (!answer || answer.error) {
      marks = [];
      found.replaceChildren(...(answer ? [errorBox(answer.error)] : []));
      return paint();
    }
    marks = answer.replicas.map((r) => ({ at: fraction(r.position), isHome: r.home, node: r.node }));
    const home = answer.replicas.find((r) => r.home);
    const self = members().find((m) => m.is_self);
    const route = home.node === self?.node ? "This node is the key's preferred leader and contacts the replicas directly."
      : `Route: this node → preferred leader ${home.overlay_address} → the replicas.`;
    found.replaceChildren(h("p", {}, route),
      h("p", { class: "soft small" }, "In the diagram, the filled dot is the preferred leader. The solid line leads to it, and dashed lines lead to the other replicas."), h("ul", { class: "small" }, answer.replicas.map((r) => h("li", {},
      `replica ${r.slot}${r.home ? " (preferred leader)" : ""} at ${r.position.slice(0, 8)}… on ${r.overlay_address}`))));
    paint();
  }

  canvas.addEventListener("pointermove", (e) => {
    const arc = arcAt(canvas, arcs, e.offsetX, e.offsetY);
    choose(arc?.node ?? pinned);
    tip.hidden = !arc;
    if (!arc) return;
    const m = members().find((x) => x.node === arc.node);
    tip.replaceChildren(h("strong", {}, arc.address), h("br"), `replica ${arc.slot}, ${percent(arc.to - arc.from)} of the ring`,
      h("br"), m ? `${m.state}, ${plural(m.keys, "key")}, ${bytes(m.bytes)}${m.zone ? `, zone ${m.zone}` : ""}` : "unknown");
    tip.style.left = `${Math.min(e.offsetX + 14, Math.max(0, canvas.clientWidth - tip.offsetWidth))}px`;
    tip.style.top = `${e.offsetY + 14}px`;
  });
  canvas.addEventListener("pointerleave", () => { tip.hidden = true; choose(pinned); });
  canvas.addEventListener("click", (e) => pin(arcAt(canvas, arcs, e.offsetX, e.offsetY)?.node ?? null));
  key.addEventListener("input", () => { remember({ key: key.value || undefined }); locate(); });
  const repaint = () => paint();
  load.addEventListener("change", () => { remember({ load: load.value }); paint(); });
  window.addEventListener("resize", repaint);
  const scheme = window.matchMedia("(prefers-color-scheme: dark)");
  scheme.addEventListener("change", repaint);

  const stop = watch(update);
  const element = h("div", {}, h("div", { class: "grid wide-left" },
    h("section", { class: "card" }, h("h1", {}, "Ring"), note, h("div", { class: "picture" }, canvas, tip), explained.element),
    h("div", {}, h("section", { class: "card stack" },
      h("div", { class: "row" }, h("div", { class: "grow" }, h("label", { for: "find" }, "Locate a key or collection"), key),
        h("div", {}, h("label", { for: "load" }, "Thickness shows"), load)), found),
    h("section", { class: "card" }, h("h2", {}, "Nodes"),
      nodes.element))));
  queueMicrotask(() => update("all"));
  return {
    element,
    close: () => { stop(); window.removeEventListener("resize", repaint); scheme.removeEventListener("change", repaint); },
  };
}
ring.title = "Ring";
