// The difference between two texts, line by line, and within lines that changed.

import { h } from "./dom.js";

const CELLS_MAX = 250000;
// So many equal lines are shown around a change.
const AROUND = 2;

/** Lines as [who, text]: "both", "mine" or "theirs". */
function compare(mine, theirs) {
  let head = 0, tail = 0;
  const least = Math.min(mine.length, theirs.length);
  while (head < least && mine[head] === theirs[head]) head += 1;
  while (tail < least - head && mine[mine.length - 1 - tail] === theirs[theirs.length - 1 - tail]) tail += 1;
  const a = mine.slice(head, mine.length - tail), b = theirs.slice(head, theirs.length - tail);
  const both = (lines) => lines.map((l) => ["both", l]);
  return [...both(mine.slice(0, head)), ...middle(a, b), ...both(mine.slice(mine.length - tail))];
}

/** The longest common subsequence, where it is not too much to look for. */
function middle(a, b) {
  const out = [];
  let i = 0, j = 0;
  if (a.length * b.length <= CELLS_MAX) {
    const width = b.length + 1;
    const common = new Uint32Array((a.length + 1) * width);
    for (i = a.length - 1; i >= 0; i -= 1) {
      for (j = b.length - 1; j >= 0; j -= 1) {
        common[i * width + j] = a[i] === b[j] ? common[(i + 1) * width + j + 1] + 1
          : Math.max(common[(i + 1) * width + j], common[i * width + j + 1]);
      }
    }
    i = j = 0;
    while (i < a.length && j < b.length) {
      if (a[i] === b[j]) {
        out.push(["both", a[i]]);
        i += 1;
        j += 1;
      } else if (common[(i + 1) * width + j] >= common[i * width + j + 1]) out.push(["mine", a[i++]]);
      else out.push(["theirs", b[j++]]);
    }
  }
  return [...out, ...a.slice(i).map((l) => ["mine", l]), ...b.slice(j).map((l) => ["theirs", l])];
}

/** A line with what differs from another one marked. */
function marked(text, other) {
  if (other === undefined) return [text];
  let from = 0, to = 0;
  const least = Math.min(text.length, other.length);
  while (from < least && text[from] === other[from]) from += 1;
  while (to < least - from && text[text.length - 1 - to] === other[other.length - 1 - to]) to += 1;
  return [text.slice(0, from), h("mark", {}, text.slice(from, text.length - to)), text.slice(text.length - to)];
}

/** What only `mine` has and what only `theirs` has, among the lines of both. */
export function difference(mine, theirs, tags = ["yours", "saved"]) {
  const lines = compare(mine.split("\n"), theirs.split("\n"));
  const rows = [];
  const row = (who, tag, text) => rows.push(h("div", { class: who }, h("span", { class: "tag" }, tag), h("span", {}, text)));
  for (let at = 0; at < lines.length;) {
    const run = (who, from) => {
      let to = from;
      while (to < lines.length && lines[to][0] === who) to += 1;
      return lines.slice(from, to).map(([, text]) => text);
    };
    const same = run("both", at);
    const first = at === 0 ? 0 : AROUND, last = at + same.length === lines.length ? 0 : AROUND;
    const hidden = same.length - first - last;
    same.forEach((text, i) => {
      if (hidden < 2 || i < first || i >= same.length - last) row("both", "", text);
      else if (i === first) row("both", "", `… ${hidden} unchanged lines`);
    });
    const own = run("mine", at + same.length), other = run("theirs", at + same.length + own.length);
    own.forEach((text, i) => row("mine", tags[0], marked(text, other[i])));
    other.forEach((text, i) => row("theirs", tags[1], marked(text, own[i])));
    at += same.length + own.length + other.length;
  }
  return h("div", { class: "value diff", tabindex: "0", role: "group", "aria-label": "Difference" }, rows);
}
