// The frame: which page is shown, and whether the node still talks.

import { errorBox, h, text } from "./dom.js";
import { colour, live, watch } from "./live.js";
import { checkUser, withoutMonitor } from "./login.js";
import { overview } from "./overview.js";
import { ring } from "./ring.js";
import { keys } from "./keys.js";
import { collections } from "./spaces.js";
import { leases } from "./leases.js";
import { services } from "./services.js";
import { hosts } from "./hosts.js";
import { users } from "./users.js";
import { outageBanner } from "./health.js";
import { route } from "./route.js";
import { node } from "./node.js";
import { metrics } from "./metrics.js";
import { transactions } from "./transactions.js";
import { bench } from "./bench.js";
import { backups } from "./backups.js";

const PAGES = { overview, ring, keys, collections, leases, services, hosts, users, transactions, backups, node, metrics, bench };
/** The pages that show nothing without the state of the ring. */
const MONITORS = [overview, ring, node];
const main = document.getElementById("main");
const connection = document.getElementById("connection");
const banner = document.getElementById("banner");
const login = document.getElementById("login");
const ringName = document.getElementById("ring-name");
const waiting = h("div", { class: "card" });
let page = null, shown = null, refusal = null, bannerText = "", isUserUnknown = false;

function show(isFirst) {
  const { page: name, params } = route();
  const next = Object.hasOwn(PAGES, name) ? PAGES[name] : overview;
  if (next === page && shown.show) return shown.show(params);
  shown?.close();
  page = next;
  shown = page(params);
  main.replaceChildren(login, waiting, shown.element);
  shown.show?.(params);
  connectionChanged();
  for (const a of document.querySelectorAll("nav a")) {
    if (PAGES[a.hash.slice(1)] === page) a.setAttribute("aria-current", "page");
    else a.removeAttribute("aria-current");
  }
  if (!isFirst) main.focus({ preventScroll: true });
  window.scrollTo(0, 0);
}

function otherNodes() {
  const others = (live.state?.members ?? []).filter((m) => !m.is_self && m.state === "alive" && m.client_address);
  return others.slice(0, 5).flatMap((m) => [" ", h("a", { href: `http:${"//"}${m.client_address}/` }, m.client_address)]);
}

function bannerContent(status, isGone) {
  if (!isGone) return status && page !== overview ? outageBanner(status) : [];
  const others = otherNodes();
  return [h("p", {}, h("strong", {}, "This node is not responding."), " The page shows its last known state.", others.length > 0 && " Other nodes:", others)];
}

function connectionChanged() {
  if (!shown) return;
  const status = live.state?.status;
  if (status) text(ringName, status.ring_name || status.ring);
  document.title = [page.title, ringName.textContent, "kvnode"].filter(Boolean).join(" – ");
  const isGone = !live.isConnected && live.state !== null;
  const [words, tone] = isGone ? ["disconnected", "bad"] : !status ? [refusal ? "no status" : "connecting", ""]
    : status.outage ? ["no quorum", "bad"] : status.phase !== "member" ? ["not serving", "bad"] : ["live", status.severity === "good" ? "good" : ""];
  text(connection, words);
  connection.className = tone;
  main.classList.toggle("outdated", isGone);
  if (status) text(document.getElementById("address"), status.address);
  const content = bannerContent(status, isGone), now = content.map((part) => part.textContent).join("\n");
  if (now !== bannerText) banner.replaceChildren(...content);
  bannerText = now;
  banner.hidden = !now;
  shown.element.hidden = !status && MONITORS.includes(page);
  waiting.hidden = !shown.element.hidden || !login.hidden;
}

async function userChecked() {
  isUserUnknown = false;
  const said = await checkUser(), { error } = said;
  // A state that arrives after an error shows that the node is back, or that the user has gained the permission.
  isUserUnknown = Boolean(error);
  live.isRefused = Boolean(error?.code?.startsWith("KV-ACC"));
  document.body.classList.toggle("locked", said.isLockedOut);
  if (said.ring_name) text(ringName, said.ring_name);
  if (said.isLockedOut) {
    shown?.close();
    shown?.element.remove();
    page = shown = null;
    waiting.hidden = banner.hidden = true;
    document.title = "Log in – kvnode";
    return;
  }
  if (!waiting.firstChild || error?.message !== refusal?.message) {
    waiting.replaceChildren(error && said.user ? await withoutMonitor(said) : error ? errorBox(error)
      : h("p", { class: "empty" }, "Waiting for the state of the ring…"));
  }
  refusal = error;
  if (!shown) show(true);
  connectionChanged();
}

watch((what) => {
  for (const m of live.state?.members ?? []) colour(m.node);
  if (what === "state" || what === "connection") connectionChanged();
  if (what === "connection" || (what === "state" && isUserUnknown)) userChecked();
});
window.addEventListener("hashchange", () => shown && show(false));
document.querySelector(".skip").addEventListener("click", (e) => {
  e.preventDefault();
  main.focus();
});
userChecked();
