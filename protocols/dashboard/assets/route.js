// Every view has a URL of the form #page?name=value.

/** The page in the address bar, and its parameters as an object. */
export function route() {
  const [, page, query] = location.hash.match(/^#?([^?/]*)[^?]*\??(.*)$/s);
  return { page, params: Object.fromEntries(new URLSearchParams(query)) };
}

/** The URL of a view. Missing parameters are left out, and so are empty ones except `key`, which may be the empty key. */
export function href(page, params = {}) {
  const given = Object.entries(params).filter(([name, value]) => value || (name === "key" && value === ""));
  const query = given.map(([name, value]) => `${name}=${encodeURIComponent(value).replaceAll("%2F", "/")}`).join("&");
  return query ? `#${page}?${query}` : `#${page}`;
}

/** Opens a view. The page is notified even if the view is already open, so that it can read again. */
export function go(page, params) {
  const before = location.hash;
  location.hash = href(page, params);
  if (location.hash === before) window.dispatchEvent(new Event("hashchange"));
}

/** Records a choice that the page already shows, without adding to the browser's history. */
export function remember(params) {
  const now = route();
  history.replaceState(null, "", href(now.page, { ...now.params, ...params }));
}

/** The URL of a key as the node names it: `hex` is set if the key is not text. */
export const keyHref = (collection, { key, hex }, list = {}) => href("keys", { collection, ...list, ...(hex ? { hex } : { key }) });
