// Who looks at the dashboard, where the node asks for that.

import { ask, h, shown } from "./dom.js";
import { href } from "./route.js";

const place = document.getElementById("login");
const user = document.getElementById("user");
const NAMED_MAX = 20;
let isAsked = false;

/** Asks for a token. The browser keeps it in a cookie that no script reads and no other site's page has sent. */
function form() {
  const token = h("input", { id: "token", type: "password", autocomplete: "current-password", required: true });
  const trouble = h("p", { role: "alert", class: "said bad" });
  const submit = async (e) => {
    e.preventDefault();
    try {
      const headers = { authorization: `Bearer ${token.value.trim()}` };
      const answer = await fetch("ui/api/login", { method: "POST", headers });
      if (answer.ok) return location.reload();
      trouble.textContent = `The login failed: ${(await answer.json()).error.cause}.`;
    } catch (problem) {
      trouble.textContent = `This node is not responding: ${problem.message}`;
    }
  };
  return h("form", { class: "card stack", onsubmit: submit }, h("h1", {}, "Log in"),
    h("div", {}, h("label", { for: "token" }, "Token"), token), trouble, h("button", { class: "main" }, "Log in"),
    h("p", { class: "soft small" }, "Use the root token, or a token from ", h("code", {}, "kvnode user add"), "."));
}

async function logOut() {
  await ask("logout", {});
  location.reload();
}

/** Shows who is logged in, or asks for it where the node tells this browser nothing without. */
export async function checkUser() {
  const said = await ask("user");
  const isRefused = Boolean(said.error?.code?.startsWith("KV-ACC")) && !said.user;
  // The anonymous user is refused with a name of null, and may still open its keys.
  const isLockedOut = isRefused && said.user === undefined;
  place.hidden = !isRefused;
  if (isRefused && !isAsked) place.replaceChildren(form());
  if (isLockedOut && !isAsked) place.querySelector("input").focus();
  isAsked = isRefused;
  if (said.user) user.replaceChildren(`${said.user} `, h("button", { class: "slim", onclick: logOut }, "Log out"));
  return { ...said, isLockedOut };
}

/** What a user who may not see the state of the ring gets in its place: the permission that it lacks, and its own keys. */
export async function withoutMonitor({ user: name, error }) {
  const { collections = [], etcd } = await ask("collections", {});
  const own = [...new Set([etcd, ...collections.map((c) => c.name)].filter(Boolean))].slice(0, NAMED_MAX);
  return h("div", {}, h("h1", {}, "This page needs ", h("code", {}, "--monitor")),
    h("p", {}, `You are logged in as ${name}, who may not see the state of the ring. Fix: ${error.fix}`),
    h("p", {}, "You can open your ", h("a", { href: href("keys") }, "keys"), own.length > 0 && ", and these collections:", own.length === 0 && ".",
      own.flatMap((collection) => [" ", h("a", { class: "mono", href: href("keys", { collection }) }, shown(collection))])));
}
