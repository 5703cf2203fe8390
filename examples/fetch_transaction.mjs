// Moves 10 from savings to cash through JSON over HTTP. If a node fails, it never moves the amount twice. It needs Node.js 18.
//
//     kvnode secret ca --token-file app.credential >ca.pem
//     NODE_EXTRA_CA_CERTS=ca.pem KVNODE_TOKEN_FILE=app.credential node examples/fetch_transaction.mjs [URL[,URL...] [TIMES]]
//
// Leave out the variables if the ring requires no login.
/* eslint-env node */

import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

// The ring remembers a commit's id for a minute, so the last attempt must start well before that.
const RETRY_MS = 30000;
// A node reports a missing quorum within this time.
const ATTEMPT_MS = 7000;

const nodes = (process.argv[2] || "http://127.0.0.1:8000").split(",");
const credentialFile = process.env.KVNODE_TOKEN_FILE;
const headers = credentialFile ? { authorization: `Bearer ${readFileSync(credentialFile, "utf8").trim()}` } : {};
let current = 0;

// Sends a request to one node after another. Use it only for reads, and for commits that have a commit_id.
async function call(method, request) {
  const body = JSON.stringify(request);
  const deadline = Date.now() + RETRY_MS;
  for (;;) {
    let failure;
    try {
      const signal = AbortSignal.timeout(ATTEMPT_MS); // eslint-disable-line no-undef
      const response = await fetch(`${nodes[current]}/kvnode/v1/${method}`, { method: "POST", headers, body, signal });
      const answer = await response.json();
      if (![502, 503, 504].includes(response.status)) return answer;
      failure = answer.error;
    } catch (error) {
      failure = { message: String(error.cause || error) };
    }
    if (Date.now() > deadline) return { error: failure };
    current = (current + 1) % nodes.length;
    await sleep(100);
  }
}

async function transfer(source, target, amount) {
  for (let conflicts = 0; ; conflicts++) {
    const read = await call("transactions/execute", { operations: [source, target].map((key) => ({ get: { key } })), conflicts });
    if (read.error) throw new Error(`nothing was moved: ${read.error.message}`);
    const [have, had] = read.results.map((result) => (result.get ? result.get.value : 0));
    const operations = [{ put: { key: source, value: have - amount } }, { put: { key: target, value: had + amount } }];
    const done = await call("transactions/execute", { log: read.log, operations, commit: true, commit_id: randomUUID(), conflicts });
    if (done.error && done.error.code === "KV-TX-001") continue;
    if (done.error) throw new Error(`it is not known whether the amount was moved: ${done.error.message}`);
    if (!done.committed) throw new Error(`nothing was moved, because the operation on ${done.failed_key} failed`);
    console.log(`${source}: ${have - amount}, ${target}: ${had + amount}`);
    return;
  }
}

async function main() {
  for (let left = Number(process.argv[3] || 1); left > 0; left--) await transfer("savings", "cash", 10);
}

main();
