"""Sends the same random calls to two servers of etcd's JSON gateway and compares all answers.

Revisions are compared by their order: each answer's revision at one server stands for that of the other. A failure prints the
seed and the calls that led to it; `etcd_compared.py URL URL CALLS SEED` repeats them on fresh servers.
"""

import base64
import json
import random
import sys
import urllib.error
import urllib.request

KEYS = ["a", "a/1", "a/2", "a/3", "b", "b/1", "c", "\x7f"]
VALUES = ["", "x", "y", "one", "\x00\x01", "zz"]
ENDS = ["", "", "\0", "a0", "b", "b0", "a", "d"]
TARGETS = {"VERSION": "version", "CREATE": "create_revision", "MOD": "mod_revision", "LEASE": "lease"}
REVISIONS = {"revision", "create_revision", "mod_revision", "compact_revision"}
# These fields identify the server that answers, so they always differ.
IGNORED = {"cluster_id", "member_id", "raft_term"}


def text(s):
    return base64.b64encode(s.encode("latin-1")).decode()


def ask(url, path, body):
    request = urllib.request.Request(url + path, json.dumps(body).encode(), {"Content-Type": "application/json"})
    try:
        with urllib.request.urlopen(request, timeout=20) as answer:
            return answer.status, json.load(answer)
    except urllib.error.HTTPError as e:
        # Distributions differ in the status of a failed precondition.
        return "refused", json.load(e)


class Comparison:
    def __init__(self, urls, seed):
        self.urls, self.random = urls, random.Random(seed)
        # The revisions that answers had, of the first server and the second. What was before anything was written differs.
        first = [ask(url, "/v3/kv/put", {"key": text("a"), "value": ""})[1]["header"]["revision"] for url in urls]
        self.seen = [tuple(int(revision) for revision in first)]
        self.leases = []

    def key(self):
        return text(self.random.choice(KEYS))

    def flag(self, odds=0.3):
        return self.random.random() < odds

    def revision(self):
        """One for each server, or a fault."""
        return self.random.choice(self.seen[-12:]) if self.flag(0.9) else (1 << 60, 1 << 60)

    def range(self):
        r = {"key": self.key(), "range_end": text(self.random.choice(ENDS))}
        if self.flag():
            r["limit"] = self.random.randint(0, 3)
        if self.flag():
            # Without an order, etcd sorts what is left after the limit.
            r["sort_order"] = self.random.choice(["ASCEND", "DESCEND"])
            r["sort_target"] = self.random.choice(["KEY", "CREATE", "MOD"])
        for name in ("keys_only", "count_only", "serializable"):
            if self.flag(0.15):
                r[name] = True
        for name in ("revision", "min_mod_revision", "max_mod_revision", "min_create_revision", "max_create_revision"):
            if self.flag(0.12):
                r[name] = self.revision()
        return r

    def put(self):
        r = {"key": self.key(), "value": text(self.random.choice(VALUES)), "prev_kv": self.flag()}
        if self.flag(0.1):
            r["ignore_value"] = True
        if self.flag(0.1):
            r["ignore_lease"] = True
        elif self.flag(0.2):
            r["lease"] = self.random.choice([*self.leases, 999_999])
        return r

    def delete(self):
        # etcd does not see that a deletion of all keys from one on meets a put of the same transaction.
        ends = [end for end in ENDS if end != "\0"]
        return {"key": self.key(), "range_end": text(self.random.choice(ends)), "prev_kv": self.flag()}

    def compare(self):
        r = {"key": self.key(), "result": self.random.choice(["EQUAL", "NOT_EQUAL", "GREATER", "LESS"])}
        if self.flag(0.2):
            r["range_end"] = text(self.random.choice(ENDS))
        if self.flag():
            return r | {"target": "VALUE", "value": text(self.random.choice(VALUES))}
        target = self.random.choice(list(TARGETS))
        small = self.random.choice([0, 0, 1, 2])
        operand = small if target in ("VERSION", "LEASE") or small == 0 else self.revision()
        return r | {"target": target, TARGETS[target]: operand}

    def op(self, depth, deletes, nested_deletes):
        kinds = ["range", "put", "put"] + ["delete_range"] * deletes + ["txn"] * (depth > 0)
        kind = self.random.choice(kinds)
        make = {
            "range": self.range, "put": self.put, "delete_range": self.delete,
            "txn": lambda: self.txn(depth - 1, nested_deletes),
        }
        return {f"request_{kind}": make[kind]()}

    def txn(self, depth=2, deletes=True):
        # Nor does etcd see that a nested deletion meets a put of a nested transaction before it.
        ops = lambda: [self.op(depth, deletes, deletes and i == 0) for i in range(self.random.randint(0, 3))]
        return {
            "compare": [self.compare() for _ in range(self.random.randint(0, 2))], "success": ops(), "failure": ops(),
        }

    def lease(self):
        if not self.leases or self.flag(0.5):
            self.leases.append(self.random.randint(1, 1 << 50))
            # Neither ends while the comparison lasts.
            return "lease/grant", {"ID": self.leases[-1], "TTL": self.random.randint(5000, 6000)}
        lease = self.random.choice([*self.leases, 999_999])
        path = self.random.choice(["lease/revoke", "lease/keepalive", "lease/leases"])
        return path, {} if path == "lease/leases" else {"ID": lease}

    def call(self):
        kind = self.random.choices(
            ["kv/range", "kv/put", "kv/deleterange", "kv/txn", "lease", "kv/compaction"], [25, 30, 8, 30, 10, 2]
        )[0]
        if kind == "lease":
            return self.lease()
        if kind == "kv/compaction":
            return kind, {"revision": self.revision()}
        make = {"kv/range": self.range, "kv/put": self.put, "kv/deleterange": self.delete, "kv/txn": self.txn}
        return kind, make[kind]()

    def of(self, body, side):
        """What one of the servers is sent."""
        if isinstance(body, tuple):
            return body[side]
        if isinstance(body, dict):
            return {k: self.of(v, side) for k, v in body.items()}
        return [self.of(v, side) for v in body] if isinstance(body, list) else body

    def plain(self, answer, side, order):
        """An answer with places in the order of revisions instead of numbers."""
        if isinstance(answer, list):
            return [self.plain(v, side, order) for v in answer]
        if not isinstance(answer, dict):
            return answer
        shown = {}
        for name, value in answer.items():
            if name in REVISIONS:
                shown[name] = order[side].get(int(value), f"unknown revision {value}")
            elif name == "leases":
                shown[name] = sorted(lease["ID"] for lease in value)
            elif name == "response_delete_range" and "deleted" not in value:
                # Its revision, of no use to anybody, is that of the whole transaction at one and that before it at the other.
                shown[name] = "nothing"
            elif name not in IGNORED:
                shown[name] = self.plain(value, side, order)
        return shown

    def step(self):
        path, body = self.call()
        answers = [ask(url, "/v3/" + path, self.of(body, side)) for side, url in enumerate(self.urls)]
        headers = [a[1].get("result", a[1]).get("header", {}).get("revision") for a in answers]
        if all(headers):
            pair = tuple(int(h) for h in headers)
            if pair[0] > self.seen[-1][0] or pair[1] > self.seen[-1][1]:
                self.seen.append(pair)
        order = [{pair[side]: place for place, pair in enumerate(self.seen)} for side in (0, 1)]
        plain = [(a[0], self.plain(a[1], side, order)) for side, a in enumerate(answers)]
        return path, body, plain


def main(first, second, calls, seed):
    comparison, log = Comparison([first, second], seed), []
    refused = 0
    for number in range(int(calls)):
        path, body, (one, other) = comparison.step()
        log.append(f"{path} {json.dumps(body)}")
        refused += one[0] == "refused"
        if one != other:
            print("\n".join(log[-6:]))
            sys.exit(f"seed {seed}, call {number}:\n{first}: {json.dumps(one)}\n{second}: {json.dumps(other)}")
    print(f"{calls} calls were answered alike, {refused} of them by a refusal; revisions: {len(comparison.seen)}")


main(*sys.argv[1:])
