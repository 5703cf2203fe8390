// Services: the registered services, and their instances with health, tags and metadata.

import { count, h, patchRows, plural, scroll, shown, table } from "./dom.js";
import { go, href, keyHref } from "./route.js";
import { chips, labelled, pager, panel, poll, read, submitted, task, textInput } from "./view.js";

const INSTANCES_MAX = 100;
/** The tone of each state of health that a node reports. Any other state is shown without one. */
const TONES = { passing: "good", warning: "note", critical: "bad" };

const healthBadge = (state, words = state) => h("span", { class: `badge ${TONES[state] ?? ""}` }, words);

/** One check: what it is, and unless it passes, its state and output. */
function checkLine(c) {
  const output = c.status === "passing" ? [] : [`: ${c.status}`, ...c.output.split("\n").map((line) => h("div", { class: "mono" }, line && shown(line)))];
  return h("div", { class: "soft small", title: c.output }, shown([c.name || c.id, c.notes].filter(Boolean).join(", ")), ...output);
}

function instanceRow(i) {
  // An instance of `kvnode register` without a URL has only its lease.
  const checks = i.checks.filter((c) => !i.key.endsWith(`${i.name}/${i.address}`) || c.notes || c.output);
  const health = () => h("div", {}, healthBadge(i.health), checks.length ? checks.map(checkLine) : h("div", { class: "soft small" }, "no health check"));
  const links = () => h("div", {}, h("a", { class: "mono", href: keyHref(i.collection, i) }, shown(i.address)), h("div", { class: "soft small" }, shown(i.name)));
  return {
    key: i.key,
    cells: [
      { text: `${i.name} ${i.address}`, make: links }, { text: JSON.stringify(i.checks), cls: "wrap", make: health },
      chips(i.tags), chips(Object.entries(i.meta).map(([name, value]) => `${name}=${value}`)),
      i.lease ? { text: `${i.lease.slice(0, 8)}…`, title: i.lease, cls: "mono", href: href("leases", { collection: i.collection, lease: i.lease }) } : "–",
    ],
  };
}

export function services() {
  const prefix = textInput("service-prefix");
  const names = table("Services", [["Service"], ["Instances", "num"]]);
  const instances = table("Instances", [["Instance"], ["Health"], ["Tags"], ["Metadata"], ["Lease"]]);
  const partial = h("p", { class: "said note", hidden: true }, "There are more services than are listed and counted here. Search by name.");
  const summary = panel(scroll(names, "Services", " tall"), partial), details = panel(scroll(instances, "Instances", " tall"));
  const title = h("h2"), all = h("a", { class: "small" }, "Show all");
  const pages = pager("Pages of instances", (from) => href("services", { ...params, from }));
  const reading = task();
  let params = {};

  function presentNames(answer) {
    const none = answer.stale ? "The replica that answered knows of no such service." : params.prefix ? "No service has such a name." : "No service is registered.";
    if (!summary.show(answer, () => !answer.services.length && none)) return;
    partial.hidden = !answer.more;
    patchRows(names.body, answer.services.map((s) => {
      const states = () => h("span", {}, Object.entries(s.instances).map(([state, n]) => healthBadge(state, `${count(n)} ${state}`)));
      return {
        key: s.name, cls: s.name === params.service ? "chosen" : "",
        cells: [{ text: shown(s.name), cls: "wrap mono", href: href("services", { prefix: params.prefix, service: s.name }) },
          { text: JSON.stringify(s.instances), cls: "num", make: states }],
      };
    }));
  }

  function presentInstances(answer) {
    const none = answer.stale ? "The replica that answered knows of no instance." : "There is no instance.";
    if (!details.show(answer, () => !answer.services.length && none)) return pages.hide();
    patchRows(instances.body, answer.services.map(instanceRow));
    pages.show(params.from, answer.next, answer.services.length ? `${plural(answer.services.length, "instance")}${answer.next ? "; more follow" : ""}` : "");
  }

  function show(next) {
    if (next.prefix !== params.prefix) summary.loading();
    params = next;
    prefix.value = params.prefix ?? "";
    title.replaceChildren(...(params.service ? ["Instances of ", h("code", {}, shown(params.service))] : ["Instances"]));
    all.hidden = !params.service;
    all.href = href("services", { prefix: params.prefix });
    details.loading();
    pages.hide();
    const wanted = { prefix: params.service ? `${params.service}/` : params.prefix, from: params.from, instances_max: INSTANCES_MAX };
    reading.start((signal) => {
      poll(signal, () => read("collections/services/summary", { prefix: params.prefix }, signal), presentNames);
      poll(signal, () => read("collections/services", wanted, signal), presentInstances);
    });
  }

  const element = h("div", {},
    h("form", { class: "card", onsubmit: submitted(() => go("services", { prefix: prefix.value })) }, h("h1", {}, "Services"),
      h("p", { class: "soft" }, h("code", {}, "kvnode register"), " and Consul's API add instances. Critical ones are left out of DNS; those of the command are listed only with ",
        h("code", {}, "--keep-failing"), "."),
      h("div", { class: "row" }, labelled("Service name or prefix", prefix, "grow"), h("button", { class: "main", type: "submit" }, "Search"))),
    h("div", { class: "grid narrow-left" }, h("section", { class: "card" }, h("h2", {}, "Registered services"), summary.element),
      h("section", { class: "card" }, h("div", { class: "card-head" }, title, all), details.element, pages.element)));
  return { element, show, close: reading.stop };
}
services.title = "Services";
