// The ring as a picture. Positions run clockwise from the top; each node's pieces are arcs on one circle.

const FULL = 2 * Math.PI;
const TOP = -Math.PI / 2;
const SCALE = 2 ** 32;

/** Above so many nodes, twelve colours would be a blur: one for all, and others for what is pointed at. */
export const COLOURED_MAX = 60;
/** What is pointed at is seen, however small it is: in parts of a radian. */
const SEEN_MIN = 0.012;

/** Up to this many nodes are named in the picture. */
const LABELLED_MAX = 7;

/** A part of the ring in words. */
export const percent = (part) => `${(part * 100).toFixed(part > 0 && part < 0.01 ? 2 : 1)} %`;

/** Where a position of 32 hexadecimal digits is on the circle, from 0 to 1: the first eight are finer than a pixel. */
export const fraction = (hex) => parseInt(hex.slice(0, 8), 16) / SCALE;

/** The arcs of all pieces: { from, to, node, live, slot } with from and to in parts of the circle. */
export function arcsOf(ring) {
  const r = ring.replication_factor;
  return ring.pieces.map((p) => {
    const lo = fraction(p.first_offset), hi = fraction(p.last_offset);
    return {
      from: p.slot / r + lo, to: p.slot / r + hi + 1 / SCALE, lo, hi, slot: p.slot, node: p.node, live: p.live,
      address: p.overlay_address,
    };
  });
}

/** Nodes that hold another replica of something that `node` holds. */
export function partnersOf(arcs, node) {
  const own = arcs.filter((a) => a.node === node);
  const found = new Set();
  for (const a of arcs) {
    if (a.node !== node && own.some((o) => o.slot !== a.slot && o.lo <= a.hi && a.lo <= o.hi)) found.add(a.node);
  }
  return found;
}

/** Draws onto a canvas. `look` has: arcs, states (by node), chosen, partners, marks, colour(node), scale(node),
 * zones, impaired and labels (by node), and links (pairs of nodes). */
export function draw(canvas, look) {
  const size = canvas.clientWidth;
  const dots = window.devicePixelRatio || 1;
  if (canvas.width !== Math.round(size * dots)) canvas.width = canvas.height = Math.round(size * dots);
  const c = canvas.getContext("2d");
  const style = getComputedStyle(document.documentElement);
  const colourOf = (name) => style.getPropertyValue(name).trim();
  const palette = Array.from({ length: 12 }, (_, i) => colourOf(`--c${i}`));
  const [bad, note, soft, text, line, card] = ["--bad", "--note", "--soft", "--text", "--line", "--card"].map(colourOf);
  c.setTransform(dots, 0, 0, dots, 0, 0);
  c.clearRect(0, 0, size, size);
  const middle = size / 2, outer = size * 0.385, width = size * 0.085;
  const inner = outer - width;

  const gap = look.arcs.length > 150 ? 0 : 0.004;
  // What looks alike is one stroke: a thousand of them take a while.
  const strokes = new Map();
  const add = (radius, lineWidth, colour, alpha, isDashed, from, to) => {
    const key = `${radius} ${colour} ${alpha} ${isDashed}`;
    if (!strokes.has(key)) strokes.set(key, { radius, lineWidth, colour, alpha, isDashed, path: new Path2D() });
    const { path } = strokes.get(key);
    path.moveTo(middle + Math.cos(from) * radius, middle + Math.sin(from) * radius);
    path.arc(middle, middle, radius, from, to);
  };
  for (const a of look.arcs) {
    const isMuted = look.chosen && a.node !== look.chosen && !look.partners.has(a.node);
    const thick = Math.max(1, Math.round(width * look.scale(a.node)));
    const isPointedAt = look.chosen && !isMuted;
    const from = TOP + a.from * FULL + gap;
    const to = Math.max(TOP + a.to * FULL - gap, TOP + a.from * FULL + (isPointedAt ? SEEN_MIN : 0.0008));
    const state = look.states.get(a.node);
    const isWell = a.live && (state === "alive" || state === "leaving");
    const colour = isWell ? palette[look.colour(a.node)] ?? soft : a.node === "-" ? line : bad;
    const isImpaired = isWell && look.impaired.has(a.node);
    if (isImpaired) add(inner + thick / 2, thick, colour, isMuted ? 0.08 : 0.35, false, from, to);
    add(inner + thick / 2, thick, isImpaired ? note : colour, isMuted ? 0.16 : 1, !isWell || isImpaired, from, to);
    const zone = look.zones.get(a.node);
    if (zone !== undefined) add(inner - size * 0.013, size * 0.012, palette[zone], isMuted ? 0.16 : 1, false, from, to);
    if (a.node === look.chosen) add(outer + size * 0.016, 2.5, text, 1, false, from, to);
  }
  for (const s of [...strokes.values()].sort((a, b) => a.alpha - b.alpha)) {
    c.globalAlpha = s.alpha;
    c.lineWidth = s.lineWidth;
    c.strokeStyle = s.colour;
    c.setLineDash(s.isDashed ? [size / 120, size / 160] : []);
    c.stroke(s.path);
  }
  c.setLineDash([]);
  c.globalAlpha = 1;

  const r = look.replicas;
  c.font = `${Math.max(11, size / 44)}px system-ui, "DejaVu Sans", sans-serif`;
  c.textAlign = "center";
  c.textBaseline = "middle";
  for (let slot = 0; slot < r; slot += 1) {
    const at = TOP + slot / r * FULL;
    c.strokeStyle = soft;
    c.lineWidth = 1;
    c.beginPath();
    c.moveTo(middle + Math.cos(at) * (inner - 6), middle + Math.sin(at) * (inner - 6));
    c.lineTo(middle + Math.cos(at) * (outer + size * 0.035), middle + Math.sin(at) * (outer + size * 0.035));
    c.stroke();
    const half = at + FULL / r / 2;
    c.fillStyle = soft;
    const [dx, dy] = [Math.cos(half), Math.sin(half)];
    c.textAlign = dx > 0.3 ? "left" : dx < -0.3 ? "right" : "center";
    c.fillText(`replica ${slot}`, middle + dx * size * 0.412, middle + dy * size * (0.412 + 0.02 * Math.abs(dy)));
  }

  c.textAlign = "center";
  const isLabelled = drawNodes(c, look, { size, radius: inner - size * 0.04, bad, note, soft, text, card });

  const spots = look.marks.map((m) => {
    const at = TOP + m.at * FULL;
    return { ...m, x: middle + Math.cos(at) * (inner - size * 0.03), y: middle + Math.sin(at) * (inner - size * 0.03) };
  });
  const home = spots.find((s) => s.isHome);
  const start = look.start === null ? null : {
    x: middle + Math.cos(TOP + look.start * FULL) * inner, y: middle + Math.sin(TOP + look.start * FULL) * inner,
  };
  const stroke = (from, to, dash) => {
    c.setLineDash(dash);
    c.beginPath();
    c.moveTo(from.x, from.y);
    c.quadraticCurveTo(middle, middle, to.x, to.y);
    c.stroke();
    c.setLineDash([]);
  };
  c.strokeStyle = text;
  c.lineWidth = 2;
  if (home && start) stroke(start, home, []);
  c.lineWidth = 1.5;
  for (const spot of spots) {
    if (home && spot !== home) stroke(home, spot, [6, 5]);
  }
  for (const spot of spots) {
    c.fillStyle = spot.isHome ? text : card;
    c.strokeStyle = text;
    c.lineWidth = 2.5;
    c.beginPath();
    c.arc(spot.x, spot.y, size * 0.014 + 2, 0, FULL);
    c.fill();
    c.stroke();
  }
  if (!spots.length && !isLabelled) {
    c.fillStyle = text;
    c.font = `600 ${size / 19}px system-ui, "DejaVu Sans", sans-serif`;
    c.fillText(look.title, middle, middle - size * 0.022);
    c.fillStyle = soft;
    c.font = `${Math.max(11, size / 38)}px system-ui, "DejaVu Sans", sans-serif`;
    c.fillText(look.subtitle, middle, middle + size * 0.035);
  }
}

/** Draws the relayed links, and names the nodes of a small ring, each at the middle of its longest arc. Returns whether it named any. */
function drawNodes(c, look, { size, radius, bad, note, soft, text, card }) {
  const longest = new Map();
  for (const a of look.arcs) {
    const other = longest.get(a.node);
    if (look.labels.has(a.node) && (!other || a.to - a.from > other.to - other.from)) longest.set(a.node, a);
  }
  const place = (node, distance) => {
    const a = longest.get(node), at = TOP + (a.from + a.to) / 2 * FULL;
    return [size / 2 + Math.cos(at) * distance, size / 2 + Math.sin(at) * distance];
  };
  c.strokeStyle = c.fillStyle = note;
  c.lineWidth = 2.5;
  for (const ends of look.links.filter((ends) => ends.every((node) => longest.has(node)))) {
    const points = ends.map((node) => place(node, radius));
    c.setLineDash([2, 5]);
    c.beginPath();
    points.forEach((point) => c.lineTo(...point));
    c.stroke();
    c.setLineDash([]);
    for (const point of points) {
      c.beginPath();
      c.arc(...point, 4, 0, FULL);
      c.fill();
    }
  }
  if (longest.size > LABELLED_MAX || look.marks.length) return false;
  const height = Math.max(11, size / 37), taken = [];
  c.font = `${height}px system-ui, "DejaVu Sans", sans-serif`;
  c.strokeStyle = card;
  c.lineWidth = 4;
  c.lineJoin = "round";
  for (const node of longest.keys()) {
    const [x, y] = place(node, radius - size * 0.085), lines = look.labels.get(node), width = c.measureText(lines[0]).width;
    if (taken.some((other) => Math.abs(other.x - x) < width && Math.abs(other.y - y) < 2.4 * height)) continue;
    taken.push({ x, y });
    const isUp = ["alive", "leaving"].includes(look.states.get(node));
    lines.forEach((words, i) => {
      c.fillStyle = i === 0 ? text : !isUp ? bad : look.impaired.has(node) ? note : soft;
      c.strokeText(words, x, y + (i - 0.5) * 1.2 * height);
      c.fillText(words, x, y + (i - 0.5) * 1.2 * height);
    });
  }
  return taken.length > 0;
}

/** The arc under a point of the canvas, if there is one. */
export function arcAt(canvas, arcs, x, y) {
  const size = canvas.clientWidth, dx = x - size / 2, dy = y - size / 2;
  const distance = Math.hypot(dx, dy);
  if (distance < size * 0.28 || distance > size * 0.41) return null;
  const at = ((Math.atan2(dy, dx) - TOP) / FULL + 1) % 1;
  return arcs.find((a) => a.from <= at && at < a.to) ?? null;
}
