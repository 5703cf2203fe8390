// What the pages of hosts and users share: a paged table that is read again and again, and the form that searches it.

import { h, patchRows, plural, scroll, table } from "./dom.js";
import { go, href } from "./route.js";
import { labelled, pager, panel, poll, read, submitted, task, textInput } from "./view.js";

const REFRESH_MS = 3000;

/**
 * @typedef {object} ListOptions
 * @property {string} title
 * @property {string} noun What one row is.
 * @property {string} verb The route that returns a page.
 * @property {string} cursor The parameter of the URL that selects the page.
 * @property {string[][]} columns
 * @property {(item: object) => object} row
 * @property {(answer: object) => string} none What an empty list says.
 * @property {string} [partial] Why the list may be incomplete.
 */

/** @type {(page: string, options: ListOptions, refused: (error: object) => void) => object} */
function pagedList(page, { title, noun, verb, cursor, columns, row, none, partial }, refused) {
  const list = table(title, columns), view = panel(scroll(list, title));
  const warning = h("p", { class: "said note", hidden: true }, partial);
  const pages = pager(`Pages of ${noun}s`, (from) => href(page, { ...params, [cursor]: from }));
  let params = {};
  function present(answer) {
    if (answer.error?.code?.startsWith("KV-ACC")) return refused(answer.error);
    warning.hidden = answer.whole !== false;
    const empty = () => (answer.count ? `There are no more ${noun}s.` : params.prefix ? `No ${noun} matches.` : none(answer));
    if (!view.show(answer, () => !answer.items.length && empty())) return pages.hide();
    patchRows(list.body, answer.items.map(row));
    pages.show(params[cursor], answer.next, answer.count ? plural(answer.count, noun) : "");
  }
  function follow(next, signal) {
    params = next;
    view.loading();
    pages.hide();
    poll(signal, () => read(verb, { prefix: params.prefix, from: params[cursor] }, signal), present, REFRESH_MS);
  }
  return { parts: [warning, view.element, pages.element], follow };
}

/** `needs` names the permission of the page. @type {(page: string, words: {about: any[], label: string, needs: any[]}, lists: ListOptions[]) => object} */
export function directory(page, { about, label, needs }, options) {
  const prefix = textInput("prefix"), reading = task(), title = h("h1", {}, options[0].title);
  // Each refusal is logged, so the page does not ask again.
  function refused(error) {
    reading.stop();
    element.replaceChildren(h("div", { class: "card" }, title, h("p", {}, "This page needs ", needs, "."), h("p", { class: "soft" }, `Fix: ${error.fix}`)));
  }
  const lists = options.map((list) => pagedList(page, list, refused));
  function show(params) {
    prefix.value = params.prefix ?? "";
    reading.start((signal) => lists.forEach((list) => list.follow(params, signal)));
  }
  const element = h("div", { id: `${page}-page` },
    h("form", { class: "card", onsubmit: submitted(() => go(page, { prefix: prefix.value })) }, title, h("p", { class: "soft" }, about),
      h("div", { class: "row" }, labelled(label, prefix, "grow"), h("button", { class: "main", type: "submit" }, "Search"))),
    lists.map((list, i) => h("section", { class: "card" }, i > 0 && h("h2", {}, options[i].title), list.parts)));
  return { element, show, close: reading.stop };
}
