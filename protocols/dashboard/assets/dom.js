// Small helpers for building pages. Text always goes in as text: nothing here parses markup.

const SVG = "http://www.w3.org/2000/svg";

function fill(element, props, children) {
  for (const [name, value] of Object.entries(props ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name === "class") element.setAttribute("class", value);
    else if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (name === "value") element.value = value;
    else element.setAttribute(name, value === true ? "" : String(value));
  }
  for (const child of children.flat()) {
    if (child !== null && child !== undefined && child !== false) element.append(child);
  }
  return element;
}

/** An HTML element: properties that begin with "on" are listeners, all else are attributes. */
export const h = (tag, props, ...children) => fill(document.createElement(tag), props, children);

/** The same for SVG. */
export const s = (tag, props, ...children) => fill(document.createElementNS(SVG, tag), props, children);

/** Changes the text only where it differs, so that selections and screen readers are left alone. */
export function text(element, value) {
  const shown = String(value);
  if (element.textContent !== shown) element.textContent = shown;
}

/**
 * A table with a caption for screen readers. Columns are [title, class], for a table that may have a thousand rows also
 * a width: then rows out of sight need not be laid out. On a small screen each row becomes a block of named facts, so
 * that nothing lies beyond the edge; the roles keep it a table for those who do not see it.
 */
export function table(caption, columns) {
  const body = h("tbody", { role: "rowgroup" });
  const head = h("tr", { role: "row" }, columns.map(([title, cls]) => h("th", { scope: "col", role: "columnheader", class: cls }, title)));
  const element = h("table", { role: "table", "aria-label": caption }, h("thead", { role: "rowgroup" }, head), body);
  const row = h("tr", { role: "row" }, columns.map(([title]) => h("td", { role: "cell", "data-label": title })));
  blanks.set(body, row);
  if (columns[0].length > 2) {
    element.className = "long";
    element.style.setProperty("--columns", columns.map(([, , width]) => width).join(" "));
  }
  return { element, head, body };
}

/** An empty row of each table. */
const blanks = new WeakMap();

/** A table in a box that the keyboard can scroll. */
export const scroll = (t, label, more = "") =>
  h("div", { class: `scroll${more}`, tabindex: "0", role: "region", "aria-label": label }, t.element);

/** What each cell shows. */
const marks = new WeakMap();

/** Brings a cell up to date: { text, href, dot, badge, cls, title } or only its text. */
export function patchCell(td, cell) {
  const { text: value, href, dot, badge, cls, title, make, mark: made } = typeof cell === "object" ? cell : { text: cell };
  const mark = [value, href, dot, badge, cls, title, made].join("\n");
  if (marks.get(td) === mark) return;
  marks.set(td, mark);
  if (td.className !== (cls ?? "")) td.className = cls ?? "";
  if (td.title !== (title ?? "")) td.title = title ?? "";
  const inner = make ? make() : badge ? h("span", { class: `badge ${badge}` }, value) : href ? h("a", { href }, value) : value;
  td.replaceChildren(...(dot === undefined ? [] : [h("span", { class: `dot ${dot}` })]), inner);
}

/** Brings the rows of a table up to date: rows are { key, cells, ...listeners }; those that stay keep the focus. */
export function patchRows(body, rows) {
  for (const _ of patchedRows(body, rows)) { /* all at once */ }
}

const STEP_ROWS = 100;

/** The same in steps: between two of them others may do what is more urgent. */
export function* patchedRows(body, rows) {
  const old = new Map([...body.children].map((tr) => [tr.dataset.key, tr]));
  body.parentNode.classList.toggle("many", rows.length > STEP_ROWS);
  for (const [i, row] of rows.entries()) {
    if (i && i % STEP_ROWS === 0) yield i;
    let tr = old.get(row.key);
    old.delete(row.key);
    if (!tr) {
      tr = blanks.get(body).cloneNode(true);
      tr.dataset.key = row.key;
      row.made?.(tr);
    }
    if (tr.className !== (row.cls ?? "")) tr.className = row.cls ?? "";
    row.cells.forEach((cell, j) => patchCell(tr.children[j], cell));
    if (body.children[i] !== tr) body.insertBefore(tr, body.children[i] ?? null);
  }
  old.forEach((tr) => tr.remove());
}

// What is invisible, or turns the writing around it: as the node's own messages show it.
const UNSEEN = /[\u0000-\u001f\u007f-\u009f\u00ad\u061c\u200b-\u200f\u2028-\u202e\u2060-\u2069\ufeff]/g;

/** A key as it can be read without doubt. */
export const shown = (key) => key.replace(UNSEEN, (c) => `\\u{${c.charCodeAt(0).toString(16)}}`);

const NUMBERS = new Intl.NumberFormat("en");

/** A number as people read it: 12,345. */
export const count = (n) => NUMBERS.format(n);

export const plural = (n, what) => `${count(n)} ${what}${n === 1 ? "" : "s"}`;

/** What a size named "Data" includes, on every page. */
export const DATA_MEANS = "Data is the memory of the current keys, values and leases, without history.";

export function bytes(n) {
  if (n === null || n === undefined) return "–";
  const units = ["B", "KiB", "MiB", "GiB", "TiB"];
  let i = 0;
  while (n >= 1024 && i < units.length - 1) { n /= 1024; i += 1; }
  return `${i === 0 || n >= 100 ? Math.round(n) : n.toFixed(1)} ${units[i]}`;
}

export function micros(us) {
  if (us === null || us === undefined) return "–";
  if (us < 1000) return `${us} µs`;
  if (us < 1e6) return `${(us / 1000).toFixed(us < 1e4 ? 1 : 0)} ms`;
  return `${(us / 1e6).toFixed(1)} s`;
}

export function rate(n) {
  if (n === null || n === undefined) return "–";
  if (n >= 1000) return count(Math.round(n));
  if (n > 0 && n < 0.05) return "< 0.1";
  return n === 0 || n >= 10 ? String(Math.round(n)) : n.toFixed(1);
}

export function span(seconds) {
  const days = Math.floor(seconds / 86400), hours = Math.floor(seconds / 3600) % 24;
  const minutes = Math.floor(seconds / 60) % 60;
  if (days) return hours ? `${days} d ${hours} h` : `${days} d`;
  if (hours) return minutes ? `${hours} h ${minutes} min` : `${hours} h`;
  if (minutes) return seconds % 60 ? `${minutes} min ${seconds % 60} s` : `${minutes} min`;
  return `${seconds} s`;
}

export const clock = (ms) => new Date(ms).toLocaleTimeString("en-GB");

/** Whether a member is dead or has left. */
export const isGone = (m) => m.state === "dead" || m.state === "left";

const TONES = { alive: "good", leaving: "note", left: "", suspected: "bad", dead: "bad" };

/** The table cell with a member's state, or with the first problem of a member that is alive. */
export function stateCell(m) {
  if (m.state !== "alive" || !m.problems.length) return { text: m.is_absent ? "absent" : m.state, badge: TONES[m.state] || "x" };
  const words = m.problems.map((problem) => problem.replace("_", " "));
  return { text: words[0], title: words.join(", "), badge: "bad" };
}

/** Does one thing of a form at a time, and says so where it takes long. */
export async function during(form, out, words, work) {
  if (form.ariaBusy === "true") return;
  form.ariaBusy = "true";
  const timer = setTimeout(() => out.replaceChildren(h("p", { class: "soft" }, words)), 300);
  try {
    await work();
  } finally {
    clearTimeout(timer);
    form.ariaBusy = "false";
  }
}

/** Asks this node. Errors of the node come back as { error }, as does not reaching it. */
export async function ask(verb, body, signal, { routes = "ui/api/", parse = JSON.parse } = {}) {
  try {
    const options = body === undefined ? {} : {
      method: "POST", headers: { "content-type": "application/json" }, body: JSON.stringify(body),
    };
    return parse(await (await fetch(routes + verb, { ...options, signal })).text());
  } catch (e) {
    const cause = String(e.message ?? e);
    return { error: { message: "this node is not responding", cause, fix: "open another node's dashboard" } };
  }
}

/** An error of the node, as a message with its cause and fix. */
export function errorBox(e) {
  return h("div", { class: "said bad", role: "alert" }, h("strong", {}, `${e.code ? `${e.code}: ` : ""}${e.message}`),
    h("p", {}, e.cause), h("p", {}, `Fix: ${e.fix}`));
}
