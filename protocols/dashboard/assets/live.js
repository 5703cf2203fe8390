// The latest state that the node has reported, and its subscribers.

export const live = { state: null, chord: null, feed: [], isConnected: false, isRefused: false };

const listeners = new Set();

/** Calls f now and whenever something changes, until the returned function is called. */
export function watch(f) {
  listeners.add(f);
  return () => listeners.delete(f);
}

function tell(what) {
  for (const f of listeners) f(what);
}

// A browser keeps few connections to one node, and each stream takes one, so hidden tabs close theirs.
const HIDDEN_TIME = 2000;
// A node that is paused or cut off leaves its stream open and silent.
const SILENCE_MS = 6000;
// Each refusal is logged, so a page without the permission asks seldom.
const RETRY_MS = 2000, REFUSED_RETRY_MS = 60000;
let source = null, hiding = 0, silence = 0;

document.addEventListener("visibilitychange", () => {
  clearTimeout(hiding);
  if (!document.hidden) {
    if (!source) connect();
    return;
  }
  hiding = setTimeout(() => {
    source?.close();
    clearTimeout(silence);
    source = null;
  }, HIDDEN_TIME);
});

function expectState() {
  clearTimeout(silence);
  silence = setTimeout(() => {
    live.isConnected = false;
    tell("connection");
  }, SILENCE_MS);
}

function connect() {
  expectState();
  const opened = new EventSource("events?chord");
  source = opened;
  opened.addEventListener("state", (e) => {
    // The members of a large ring come less often than the rest.
    live.state = { ...live.state, ...JSON.parse(e.data) };
    live.isConnected = true;
    expectState();
    tell("state");
  });
  opened.addEventListener("chord", (e) => {
    live.chord = JSON.parse(e.data);
    tell("chord");
  });
  opened.addEventListener("feed", (e) => {
    const known = live.feed.length ? live.feed[live.feed.length - 1].number : 0;
    live.feed = [...live.feed, ...JSON.parse(e.data).filter((x) => x.number > known)].slice(-200);
    tell("feed");
  });
  opened.addEventListener("error", () => {
    live.isConnected = false;
    tell("connection");
    // A browser gives up where the node answered with an error, as one that is full of viewers does.
    if (opened.readyState === EventSource.CLOSED) setTimeout(() => { if (source === opened) connect(); }, live.isRefused ? REFUSED_RETRY_MS : RETRY_MS);
  });
  opened.addEventListener("open", () => {
    // Another process at the same address numbers its events from the start.
    live.feed = [];
  });
}

connect();

const colours = new Map();

/** A node's colour, a class from k0 to k11: the same on all pages for as long as the page is open. */
export function colour(node) {
  if (!node || node === "-") return "";
  if (!colours.has(node)) colours.set(node, colours.size % 12);
  return `k${colours.get(node)}`;
}
