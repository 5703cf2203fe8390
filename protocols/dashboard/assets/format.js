// Values as text: as they are, indented, as an Erlang term, byte by byte.

const HEX_BYTES_MAX = 16384;

/** The parts of a JSON text. Numbers stay text, which a browser would round. */
const parts = (json) => json.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[[\]{},:]|[^\s[\]{},:"]+/g) ?? [];

const opens = (part) => part === "[" || part === "{";

/** JSON with a line for each member. */
export function indented(json) {
  const all = parts(json);
  let out = "", depth = 0;
  const line = () => `\n${"  ".repeat(depth)}`;
  all.forEach((part, i) => {
    const isFirst = opens(all[i - 1]);
    if (part === "]" || part === "}") {
      depth -= 1;
      out += isFirst ? part : line() + part;
      return;
    }
    if (isFirst) out += line();
    if (opens(part)) depth += 1;
    out += part === "," ? `,${line()}` : part === ":" ? ": " : part;
  });
  return out;
}

const SHOWN_MAX = 256 << 10;

/** A value of the JSON routes in the form in which the dashboard's own routes send it. */
function typed(json) {
  const bytes = json.match(/^\{"\$bytes":"([^"]*)"\}$/)?.[1];
  const [type, text] = bytes !== undefined ? ["bytes", bytes] : json[0] === '"' ? ["string", JSON.parse(json)]
    : [opens(json[0]) ? "json" : json === "null" ? "null" : /^[tf]/.test(json) ? "bool" : /[.e]/i.test(json) ? "double" : "integer", json];
  return { type, text: text.slice(0, SHOWN_MAX), whole: text.length <= SHOWN_MAX };
}

/** Parses a response of the JSON routes without rounding the numbers in its members `value`. */
export function withExactValues(json) {
  const all = parts(json), out = [];
  for (let i = 0; i < all.length; i += 1) {
    out.push(all[i]);
    if (all[i] !== ":" || all[i - 1] !== '"value"') continue;
    const from = i + 1;
    let depth = 0;
    do {
      i += 1;
      depth += opens(all[i]) ? 1 : all[i] === "]" || all[i] === "}" ? -1 : 0;
    } while (depth > 0 && i < all.length);
    out.push(JSON.stringify(typed(all.slice(from, i + 1).join(""))));
  }
  return JSON.parse(out.join(""));
}

const erlangText = (text) => `"${text.replace(/["\\]/g, "\\$&").replace(/\n/g, "\\n")
  .replace(/[\u0000-\u001f\u007f-\u009f]/g, (c) => `\\x{${c.charCodeAt(0).toString(16)}}`)}"`;

/** JSON as the term that Scalaris keeps of it. */
export function erlang(json) {
  const all = parts(json), within = [];
  let out = "";
  all.forEach((part, i) => {
    const isMember = within[within.length - 1] === "{";
    if (opens(part)) {
      within.push(part);
      out += part === "{" ? "{struct,[" : "[";
    } else if (part === "]" || part === "}") {
      within.pop();
      out += part === "]" ? "]" : all[i - 1] === "{" ? "]}" : "}]}";
    } else if (part === ",") {
      out += isMember ? "}," : ",";
    } else if (part === ":") {
      out += ",";
    } else {
      const term = part[0] === '"' ? erlangText(JSON.parse(part)) : part.replace(/^(-?\d+)e/i, "$1.0e");
      out += isMember && all[i - 1] !== ":" ? `{${term}` : term;
    }
  });
  return out;
}

function hex(bytes) {
  const lines = [];
  for (let at = 0; at < Math.min(bytes.length, HEX_BYTES_MAX); at += 16) {
    const row = [...bytes.slice(at, at + 16)];
    const digits = row.map((b) => b.toString(16).padStart(2, "0")).join(" ");
    const text = row.map((b) => (b > 31 && b < 127 ? String.fromCharCode(b) : "·")).join("");
    lines.push(`${at.toString(16).padStart(5, "0")}  ${digits.padEnd(47)}  ${text}`);
  }
  if (bytes.length > HEX_BYTES_MAX) lines.push(`… the first ${HEX_BYTES_MAX} of ${bytes.length} bytes`);
  return lines.join("\n");
}

const unpacked = (base64) => Uint8Array.from(atob(base64), (c) => c.charCodeAt(0));

function isJson(text) {
  if (!/^\s*[[{]/.test(text)) return false;
  try { JSON.parse(text); } catch { return false; }
  return true;
}

function isText(base64) {
  try { new TextDecoder("utf-8", { fatal: true }).decode(unpacked(base64)); } catch { return false; }
  return true;
}

/** The ways in which a value can be shown, the usual one first: [name, text => text]. */
export function ways({ type, text, whole }) {
  const same = (t) => t;
  if (type === "string") {
    return [["text", same], ...(whole && isJson(text) ? [["JSON, indented", indented]] : []),
      ["bytes in hex", (t) => hex(new TextEncoder().encode(t))], ["Erlang term", erlangText]];
  }
  // What was cut may end within a member or a group of four.
  if (type === "json" && whole) return [["indented", indented], ["on one line", same], ["Erlang term", erlang]];
  if (type === "bytes" && whole) {
    return [["base64", same], ["bytes in hex", (t) => hex(unpacked(t))],
      ...(isText(text) ? [["text", (t) => new TextDecoder().decode(unpacked(t))]] : []),
      ["Erlang term", (t) => `<<${unpacked(t).join(",")}>>`]];
  }
  return [["text", same]];
}
