// Users: who can log in at this node, and what each user and role may do.

import { directory } from "./directory.js";
import { h, shown, span } from "./dom.js";
import { chips } from "./view.js";

const SOURCES = { ring: "the ring", file: "the users file", root_token: "the node's settings" };
const EXPIRY_WARNING_SECONDS = 7 * 86400;

/** @type {(token: {id: string, expires_seconds: ?number}) => Element} */
function tokenLine({ id, expires_seconds: at }) {
  const left = at - Date.now() / 1000;
  const tone = left <= 0 ? "bad" : left < EXPIRY_WARNING_SECONDS ? "note" : "";
  const expiry = at !== null && h("span", { class: `badge notes ${tone}` }, left <= 0 ? "expired" : `expires in ${span(60 * Math.ceil(left / 60))}`);
  return h("div", {}, "token ", h("code", {}, id), " ", expiry);
}

/** @type {(user: object) => object} */
function userRow(user) {
  const logins = h("div", {}, user.source === "root_token" && "the root token", user.name === "anonymous" && "no credentials", user.tokens.map(tokenLine),
    user.certificates.map((name) => h("div", {}, "certificate ", h("code", {}, shown(name)))), user.has_password && h("div", {}, "a password"));
  const keySpace = user.etcd_key_space ? [`--etcd-key-space ${user.etcd_key_space}`] : [];
  return {
    key: `${user.source} ${user.name}`,
    cells: [
      { text: shown(user.name), cls: "wrap mono" }, chips([...user.permissions, ...keySpace]), chips(user.roles),
      logins.textContent ? { text: logins.textContent, cls: "wrap", make: () => logins } : "–", { text: SOURCES[user.source], cls: "soft" },
    ],
  };
}

/** @type {() => object} */
export function users() {
  const about = ["These users and roles are in force at this node. Change them with ", h("code", {}, "kvnode user"), "."];
  const open = "This node requires no login, so it has no users. To require one, start every node with --secret-file.";
  return directory("users", { about, label: "Name or prefix", needs: [h("code", {}, "--administer"), " and the permission to write all keys"] }, [{
    title: "Users", noun: "user", verb: "users", cursor: "from", row: userRow,
    columns: [["User"], ["Permissions"], ["Roles"], ["Logs in with"], ["Defined in"]],
    none: (answer) => (answer.requires_login ? "There are no users." : open),
    partial: "This node has not loaded the ring's users yet, so it lists only its own.",
  }, {
    title: "Roles", noun: "role", verb: "roles", cursor: "roles_from", columns: [["Role"], ["Permissions"]], none: () => "There are no roles.",
    row: ({ name, permissions }) => ({ key: name, cells: [{ text: shown(name), cls: "wrap mono" }, name === "root" ? "all" : chips(permissions)] }),
  }]);
}
users.title = "Users";
