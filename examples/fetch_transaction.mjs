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

// A later repetition of a commit is safe too, but the ring may no longer be able to tell its outcome.
const RETRY_MS = 60000;
// A node reports a missing quorum within this time.
const ATTEMPT_MS = 7000;

const nodes = (process.argv[2] || "http://127.0.0.1:8000").split(",");
const credentialFile = process.env.KVNODE_TOKEN_FILE;
const headers = credentialFile ? { authorization: `Bearer ${readFileSync(credentialFile, "utf8").trim()}` } : {};
let current = 0;

// Sends a request to one node after another. Use it only for reads and for transactions/commit.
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
      // No node can tell the outcome of this commit.
      if (answer.error.error_code === "KV-TX-005") return answer;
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
    // With the point and the id, the commit is applied at most once, however often and however late it arrives.
    const { point, error } = await call("transactions/point", { key: source });
    if (error) throw new Error(`nothing was moved: ${error.message}`);
    const done = await call("transactions/commit", { commit_id: randomUUID(), point, log: read.log, operations, conflicts });
    // An error speaks only for the last sending, so only a denial lets the transaction start again.
    if (done.error) throw new Error(`it is not known whether the amount was moved: ${done.error.message}`);
    if (!done.committed && done.denial.error_code === "KV-TX-001") continue;
    if (!done.committed) throw new Error(`nothing was moved: ${done.denial.message}`);
    console.log(`${source}: ${have - amount}, ${target}: ${had + amount}`);
    return;
  }
}

async function main() {
  for (let left = Number(process.argv[3] || 1); left > 0; left--) await transfer("savings", "cash", 10);
}

main();
