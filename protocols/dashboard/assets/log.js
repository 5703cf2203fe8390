// The end of the node's log.

import { ask, clock, h } from "./dom.js";
import { errorSlot } from "./view.js";

const LINES_MAX = 300;
const TONES = { ERROR: "bad", WARN: "note" };

/** A card that follows the log until it is closed. */
export function log() {
  const lines = h("div", { class: "log mono", role: "log", tabindex: "0", "aria-label": "Log, newest last" });
  const empty = h("p", { class: "empty", hidden: true }, "Nothing has been logged yet.");
  const trouble = errorSlot();
  let last = 0, isAsking = false;

  async function refresh() {
    if (isAsking) return;
    isAsking = true;
    const answer = await ask(`log?after=${last}`);
    isAsking = false;
    trouble.show(answer.error);
    empty.hidden = Boolean(answer.error || last || answer.lines.length);
    if (!answer.lines?.length) return;
    const isAtEnd = lines.scrollHeight - lines.scrollTop - lines.clientHeight < 30;
    last = answer.lines[answer.lines.length - 1].number;
    lines.append(...answer.lines.map((l) => h("div", {}, h("time", { datetime: new Date(l.at).toISOString() }, clock(l.at)),
      h("span", { class: `level ${TONES[l.level] ?? ""}` }, l.level.toLowerCase()), h("span", {}, l.text))));
    while (lines.children.length > LINES_MAX) lines.firstChild.remove();
    if (isAtEnd) lines.scrollTop = lines.scrollHeight;
  }

  refresh();
  const timer = setInterval(refresh, 2000);
  const element = h("section", { class: "card" }, h("h2", {}, "Log"),
    h("p", { class: "soft small" }, "The latest lines of this node's log. They contain no keys or values; ",
      h("code", {}, "--log debug"), " adds detail."), trouble.element, lines, empty);
  return { element, close: () => clearInterval(timer) };
}
