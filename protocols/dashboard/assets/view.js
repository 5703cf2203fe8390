// What the views of data share: reading, and showing that a result is loading, failed, stale or empty.

import { ask, errorBox, h, shown, span, text } from "./dom.js";

/** How often a view is read again. */
const REFRESH_MS = 2000;

/** Reads from a quorum, or else from one replica. The answer's `stale` says which. */
export const read = (verb, body, signal) => ask(verb, { ...body, or_stale: true }, signal);

export const pause = (ms) => new Promise((done) => setTimeout(done, ms));

/** Runs one task at a time. `start` aborts the signal of the previous task, which must then show nothing more. */
export function task() {
  let controller = null;
  const stop = () => controller?.abort();
  function start(work) {
    stop();
    controller = new AbortController();
    return work(controller.signal);
  }
  return { start, stop };
}

/** Passes each answer of `get` to `show`, until the signal is aborted. */
export async function poll(signal, get, show, ms = REFRESH_MS) {
  for (let isFirst = true; !signal.aborted; isFirst = false) {
    if (isFirst || !document.hidden) {
      const answer = await get();
      if (!signal.aborted) show(answer);
    }
    await pause(ms);
  }
}

/** Runs `work` while the page is visible. Its signal is aborted when the page is hidden, and it starts again when the page is shown. */
export function whileVisible(signal, work) {
  const visit = task(), changed = () => (document.hidden ? visit.stop() : visit.start(work));
  document.addEventListener("visibilitychange", changed, { signal });
  signal.addEventListener("abort", visit.stop);
  changed();
}

/** The time that is left, rounded up to seconds. */
export const timeLeft = (ms) => span(Math.ceil(ms / 1000));

function staleText({ age_milliseconds: age }) {
  return ` No quorum answered, so this may lack ${age === null ? "recent changes" : `the changes of the last ${timeLeft(Math.max(1, age))}`}.`;
}

/** A place for an error that is read again and again: it is announced once. */
export function errorSlot() {
  const element = h("div");
  let announced = "";
  function show(error) {
    const now = error ? `${error.code} ${error.message}` : "";
    if (now !== announced) element.replaceChildren(...(error ? [errorBox(error)] : []));
    announced = now;
  }
  return { element, show };
}

/** Wraps the content of a view. An error replaces the content, so that it never looks like an empty or a current result. */
export function panel(...content) {
  const error = errorSlot(), age = h("span");
  const stale = h("p", { class: "said note stale", hidden: true }, h("strong", {}, "Stale read."), age);
  const status = h("p", { class: "empty", role: "status" }, "Loading…");
  const body = h("div", { hidden: true }, content);
  function set(answer, words) {
    error.show(answer.error);
    stale.hidden = !answer.stale;
    if (answer.stale) text(age, staleText(answer.stale));
    status.hidden = !words;
    text(status, words || "");
    body.hidden = Boolean(answer.error || words);
  }
  return {
    element: h("div", { class: "panel" }, error.element, stale, status, body),
    loading: () => set({}, "Loading…"),
    /** `emptyText` is called unless the answer is an error, and returns words if there is nothing to show. Returns whether there is no error. */
    show(answer, emptyText = () => "") {
      set(answer, answer.error ? "" : emptyText());
      return !answer.error;
    },
  };
}

/** Links to the first, previous and next page of a list. `hrefFrom` gives the URL of the page at a cursor. */
export function pager(label, hrefFrom) {
  const link = (words) => h("a", { class: "button" }, words);
  const [first, previous, next] = ["First", "Previous", "Next"].map(link);
  const summary = h("span", { class: "soft small grow" });
  const element = h("div", { class: "pager", role: "group", "aria-label": label, hidden: true }, summary, first, previous, next);
  /** The cursors lead only forwards, so the way back is remembered. */
  const before = new Map();
  function point(a, url) {
    a.hidden = !url;
    if (url) a.href = url;
  }
  function show(from, cursor, words = "") {
    const here = hrefFrom(from);
    if (cursor) before.set(hrefFrom(cursor), here);
    point(first, from && hrefFrom(undefined));
    point(previous, from && before.get(here));
    point(next, cursor && hrefFrom(cursor));
    text(summary, words);
    element.hidden = !from && !cursor && !words;
  }
  return { element, show, hide: () => { element.hidden = true; } };
}

/** Asks before a destructive action, and resolves to whether the user agreed. */
export function confirmed(title, action, ...explanation) {
  const answer = (value, props, words) => h("button", { type: "button", ...props, onclick: () => dialog.close(value) }, words);
  const dialog = h("dialog", { "aria-labelledby": "confirm-title" }, h("h2", { id: "confirm-title" }, title), explanation,
    h("div", { class: "row" }, answer("", { autofocus: true }, "Cancel"), answer("yes", { class: "danger" }, action)));
  document.querySelector("main").append(dialog);
  dialog.showModal();
  return new Promise((done) => dialog.addEventListener("close", () => {
    dialog.remove();
    done(dialog.returnValue === "yes");
  }));
}

/** The same, but the action is enabled only once the user has typed `name`. */
export function confirmedByName(title, action, name, ...explanation) {
  const typed = textInput("confirm-name", { oninput: () => { button.disabled = typed.value !== name; } });
  const answer = confirmed(title, action, ...explanation, labelled("Type its name to confirm", typed));
  const button = typed.closest("dialog").querySelector("button.danger");
  button.disabled = true;
  typed.focus();
  return answer;
}

/** A list of [name, value] pairs. Pairs that are false are left out. */
export const factList = (pairs) => h("dl", { class: "facts" }, pairs.filter(Boolean).flatMap(([name, ...value]) => [h("dt", {}, name), h("dd", {}, value)]));

/** A table cell with a chip for each item. @type {(items: string[], hrefOf?: (item: string) => string) => object | string} */
export function chips(items, hrefOf) {
  const chip = (item) => h("code", {}, hrefOf ? h("a", { href: hrefOf(item) }, shown(item)) : shown(item));
  return items.length ? { text: items.join("\n"), cls: "wrap", make: () => h("div", { class: "chips" }, items.map(chip)) } : "–";
}

/** A labelled form control. */
export const labelled = (words, control, cls) => h("div", { class: cls }, h("label", { for: control.id }, words), control);

export const textInput = (id, props) => h("input", { id, autocomplete: "off", autocapitalize: "off", spellcheck: "false", ...props });

/** A submit handler that keeps the browser from sending the form. */
export const submitted = (work) => (event) => {
  event.preventDefault();
  work(event.target);
};
