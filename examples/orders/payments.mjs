// Takes a payment provider's notices, as POST /TENANT/ORDER, and books each payment once. It needs only Node.js 20.
//
//     node payments.mjs [PORT]
//
// It uses JSON over HTTP, which every node describes at /openapi.json. With a secret, give KVNODE_ENDPOINT as https://
// URLs, and set KVNODE_TOKEN_FILE and NODE_EXTRA_CA_CERTS.
/* eslint-env node */

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { createServer } from "node:http";
import { setTimeout as sleep } from "node:timers/promises";

// The ring keeps the id of a commit for a minute.
const RETRY_MS = 40000;
const ATTEMPT_MS = 7000;

const { KVNODE_ENDPOINT = "127.0.0.1:8000", KVNODE_TOKEN_FILE } = process.env;
const nodes = KVNODE_ENDPOINT.split(",").map((node) => (node.includes("://") ? node : `http://${node}`));
const headers = KVNODE_TOKEN_FILE ? { authorization: `Bearer ${readFileSync(KVNODE_TOKEN_FILE, "utf8").trim()}` } : {};
let current = 0;

// Commits the operations at most once, at any node. Returns their results, or null if a check has failed.
async function commit(operations) {
  const body = JSON.stringify({ operations, commit: true, commit_id: randomUUID() });
  for (const end = Date.now() + RETRY_MS; Date.now() < end; await sleep(200)) {
    const node = current;
    const signal = AbortSignal.timeout(ATTEMPT_MS); // eslint-disable-line no-undef
    const answer = await fetch(`${nodes[node]}/kvnode/v1/transactions/execute`, { method: "POST", headers, body, signal })
      .then((response) => ([502, 503, 504].includes(response.status) ? null : response.json()))
      .catch(() => null);
    if (!answer) current = (node + 1) % nodes.length;
    else if (answer.committed) return answer.results;
    else if (answer.error && answer.error.error_code === "KV-TX-001") return null;
    else throw new Error(JSON.stringify(answer));
  }
  throw new Error("no node answers, so the outcome is unknown");
}

// Returns the status and the text of the response.
async function pay(tenant, id) {
  const folder = `shop/tenant/${tenant}`;
  const key = `${folder}/order/${id}`;
  for (;;) {
    const read = await commit([{ get: { key } }]);
    if (!read) continue;
    if (!read[0].get) return [404, "no such order"];
    const { value: order, version } = read[0].get;
    if (order.state === "cancelled") return [409, "cancelled"];
    if (order.state !== "unpaid") return [200, "paid"];

    const done = await commit([
      { check: { key, version } }, // fails if the timer has cancelled the order meanwhile
      { put: { key, value: { ...order, state: "paid" } } },
      { delete: { key: order.timer } },
      { delete: { key: `${folder}/unpaid/${order.customer}/${id}` } },
      { add_on_number: { key: `${folder}/ledger/receivable`, by: -order.total } },
      { add_on_number: { key: `${folder}/ledger/cash`, by: order.total } },
      { put: { key: `shop/queue/${String(Date.now()).padStart(15, "0")}/${tenant}/${id}`, value: key } },
    ]);
    if (done) return [200, "paid"];
  }
}

async function respond(request) {
  const path = /^\/([^/]+)\/([^/]+)$/.exec(decodeURIComponent(request.url));
  return request.method === "POST" && path ? pay(path[1], path[2]) : [400, "send POST /TENANT/ORDER"];
}

const server = createServer(async (request, response) => {
  // After a failure, the provider sends its notice again, which is safe.
  const [status, text] = await respond(request).catch((error) => [error instanceof URIError ? 400 : 503, error.message]);
  response.writeHead(status).end(`${text}\n`);
});
server.listen(Number(process.argv[2] || 8080), "127.0.0.1", () => console.error(`listening at ${server.address().port}`));
