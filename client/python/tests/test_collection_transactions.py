"""Transactions in a collection: their reads, their retries, and the methods that they share with plain keys."""

import contextlib
import random
import threading
from concurrent.futures import ThreadPoolExecutor

import kvnode
from kvnode import Operation
from support import Case, shared_ring, slow

COMMIT, POINT = "transactions/commit", "transactions/point"
MALFORMED = "KV-VAL-002"
VALUES = [None, True, 0, 1, 1.0, 2.5, "a", b"a", [], [1, 1.0, True], {}, {"a": 1}, {"a": {"b": [1, 2]}, "c/~": None}]
POINTERS = ["", "/a", "/a/b", "/a/b/0", "/a/b/-", "/a/b/2", "/a/b/01", "/c~1~0", "/0", "/1", "/-", "/x/y", "a", "/~"]


def random_operation(rng, key):
    value, other = rng.choice(VALUES), rng.choice(VALUES)
    verb = rng.choice(["add", "add", "remove", "replace", "move", "copy", "test"])
    step = {"op": verb, "path": rng.choice(POINTERS), "from": rng.choice(POINTERS), "value": value}
    choices = [
        Operation.get(key),
        Operation.put(key, value),
        Operation.put(key, value, if_absent=True),
        Operation.put(key, value, keep_ttl=True),
        Operation.set_ttl(key, None),
        Operation.delete(key),
        Operation.cas(key, value, other),
        Operation.incr(key, rng.choice([0, 0.0, 2, 0.5])),
        Operation.update_list(key, add=[value], remove=[other, 1]),
        Operation.patch(key, {"a": value, "d": {"e": None}}),
    ]
    return rng.choice(choices) if rng.random() < 0.6 else Operation.patch(key, [step])


class CollectionTransactions(Case):
    def setUp(self):
        self.kv = self.client(timeout=30)
        self.keys, self.other = self.kv.collection(self.name), self.client(timeout=30).collection(self.name)

    def fill(self, count, value=0):
        keys = [f"key/{number}" for number in range(count)]
        for start in range(0, count, 1000):
            self.other.commit(Operation.put(key, value) for key in keys[start : start + 1000])
        return keys

    def test_get_many_takes_one_call_for_a_thousand_keys_and_commits_nothing(self):
        keys = self.fill(1001, 1)
        with self.calls(self.kv) as sent:
            self.assertEqual(self.keys.get_many(["none", *keys[:999]], "missing"), ["missing"] + [1] * 999)
            self.assertEqual(self.keys.get_many([]), [])
        self.assertEqual([method for method, _ in sent], ["transactions/execute"])
        self.assertEqual(self.keys.get_many(keys), [1] * 1001)

    @slow
    def test_get_many_splits_what_one_response_cannot_hold(self):
        keys, value = self.fill(5), "x" * (14 << 20)
        for key in keys:
            self.keys.put(key, value)
        self.assertTrue(self.keys.get_many(keys) == [value] * 5)
        shared_ring().call("collections/delete_collection", collection=self.name)

    def test_all_reads_see_the_revision_of_the_first_even_in_a_new_collection(self):
        def body(tx):
            first = tx.get("a", 0)
            self.other.commit([Operation.incr(key) for key in "abc"])
            return [first, *tx.get_many(["b", "c"], 0)]

        self.assertEqual([self.keys.transaction(body) for _ in range(2)], [[0, 0, 0], [1, 1, 1]])

    def test_a_compaction_between_two_reads_makes_the_function_run_again(self):
        for later in (["b"], ["b", "c"]):
            seen = []

            def body(tx, seen=seen, later=later):
                seen.append(tx.get("a"))
                if len(seen) == 1:
                    shared_ring().call("collections/compact", collection=self.name, revision=self.other.put("a", "new"))
                return tx.get("a"), tx.get_many(later)

            self.keys.put("a", "old")
            self.assertEqual((self.keys.transaction(body), seen), (("new", [None] * len(later)), ["old", "new"]))

    def test_a_retry_reserves_the_keys_of_the_last_attempt_and_reads_them_together(self):
        keys, attempts = self.fill(1500), []

        def body(tx):
            attempts.append(tx.get("first", 0) + sum(tx.get_many(keys)))
            if len(attempts) == 1:
                self.other.put(keys[-1], 5)
                sent.clear()
            tx.put("sum", attempts[-1])

        with self.calls(self.kv) as sent:
            self.keys.transaction(body)
        (_, denied), (_, point), *reads, (_, commit) = [
            call for call in sent if call[0] != POINT or call[1].get("conflicts")
        ]
        self.assertEqual((point["reserved_keys"], point["conflicts"], len(reads)), (["first", *keys], 1, 2))
        self.assertNotEqual(commit["commit_id"], denied["commit_id"])
        self.assertEqual(
            (commit["conflicts"], len(commit["operations"][0]["item"]["log"]), self.keys.get("sum")), (1, 1501, 5)
        )

    def test_a_retry_that_commits_nothing_releases_its_keys(self):
        for fails in (False, True):
            attempts = []

            def body(tx, attempts=attempts, fails=fails):
                attempts.append(tx.get("n"))
                if len(attempts) == 1:
                    self.other.incr("n")
                    tx.put("n", -1)
                elif fails:
                    raise KeyError

            with self.calls(self.kv) as sent, self.assertRaises(KeyError) if fails else contextlib.nullcontext():
                self.keys.transaction(body)
            method, release = sent[-1]
            self.assertEqual((method, set(release)), (COMMIT, {"commit_id", "point"}))
            self.assertTrue(shared_ring().call(COMMIT, **release)["committed"])
        self.assertEqual(self.keys.get("n"), 2)

    def test_a_transaction_that_reads_a_busy_key_does_not_starve(self):
        stop, written = threading.Event(), threading.Event()

        def write():
            while not stop.is_set():
                self.other.incr("busy")
                written.set()

        def body(tx):
            attempts.append(tx.get("busy"))
            # Unless the key is reserved, it changes during every attempt.
            for _ in range(2):
                written.clear()
                written.wait(5 if len(attempts) == 1 else 0.02)
            tx.put("copy", attempts[-1])

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                for _ in range(3):
                    attempts = []
                    self.keys.transaction(body)
                    self.assertIn(len(attempts), range(2, 6))
            finally:
                stop.set()
        writer.result()

    def test_a_commit_returns_its_results_or_writes_nothing(self):
        version = self.keys.put("a", 1)
        operations = [Operation.get("a"), Operation.incr("a", 2), Operation.get("a"), Operation.delete("none")]
        operations += [Operation.update_list("list", add=[1]), Operation.patch("document", {"x": 1})]
        self.assertEqual(self.keys.commit(operations), [1, 3, 3, False, None, None])
        failures = [
            (Operation.put("a", 0, if_absent=True), "KV-CON-001"),
            (Operation.delete("a", if_version=version), "KV-CON-002"),
            (Operation.cas("a", 1, 0), "KV-CON-003"),
            (Operation.cas("none", 1, 0), "KV-KEY-001"),
            (Operation.set_ttl("none", 600), "KV-KEY-001"),
            (Operation.incr("list"), "KV-VAL-003"),
        ]
        holding = [Operation.put("new", 1, if_absent=True, ttl=600), Operation.cas("document", {"x": 1}, 0)]
        for operation, code in failures:
            with self.fails(kvnode.NotAppliedError, code) as caught:
                self.keys.commit([*holding, operation])
            self.assertIn(operation._key, caught.exception.message)
        self.assertEqual(self.keys.get_many(["a", "list", "document", "new"]), [3, [1], {"x": 1}, None])
        self.assertEqual(shared_ring().leases(self.name), [])

    def test_contending_commits_that_write_a_key_twice_are_each_applied_once(self):
        with ThreadPoolExecutor(4) as pool:
            results = list(pool.map(self.keys.commit, [[Operation.incr("n"), Operation.incr("n")]] * 12))
        self.assertEqual(sorted(results), [[n, n + 1] for n in range(1, 24, 2)])

    def test_operations_on_one_key_have_the_effect_of_separate_commits(self):
        """A commit writes each key only once, so the node combines them."""

        def outcome(commit):
            self.keys.commit([start])
            try:
                return repr((commit(), self.keys.entry("key") and canonical(self.keys.get("key"))))
            except kvnode.NotAppliedError as error:
                return error.code

        def canonical(value):
            if isinstance(value, dict):
                return {name: canonical(value[name]) for name in sorted(value)}
            return list(map(canonical, value)) if isinstance(value, list) else value

        rng, outcomes = random.Random(1), set()
        for number in range(300):
            start = rng.choice(
                [Operation.delete("key"), *(Operation.put("key", each) for each in VALUES + VALUES[-1:] * 8)]
            )
            operations = [random_operation(rng, "key") for _ in range(rng.choice([1, 1, 2]))]
            operations += [Operation.get("key"), Operation.put("key", 7, keep_ttl=True)][: rng.choice([1, 2, 2])]
            expected = outcome(lambda each=operations: canonical([self.keys.commit([one])[0] for one in each]))
            # A malformed patch is refused with its request, before an earlier operation can fail.
            if MALFORMED in [outcome(lambda one=one: self.keys.commit([one])) for one in operations[1:2]]:
                expected = MALFORMED
            found = outcome(lambda each=operations: canonical(self.keys.commit(each)))
            self.assertEqual(found, expected, (number, [each._encode() for each in (start, *operations)]))
            outcomes.add(expected[:10])
        self.assertLessEqual(
            {"KV-CON-001", "KV-CON-003", "KV-CON-005", "KV-CON-006", "KV-VAL-002", "KV-VAL-003"}, outcomes
        )

    def test_patches_are_seen_applied_once_and_keep_the_lease(self):
        lease, append = self.keys.lease(600), [{"op": "add", "path": "/tags/-", "value": 1}]
        for key in ("once", "twice", "unread"):
            self.keys.put(key, {"tags": []}, lease=lease.id)

        def body(tx):
            for key in ("once", "twice", "twice", "unread", "unread"):
                tx.patch(key, append)
            tx.put("new", {"x": 1}, lease=lease.id)
            tx.patch("new", {"y": 2})
            tx.get("once")["tags"].clear()
            return tx.get_many(["once", "twice", "new"])

        expected = [{"tags": [1]}, {"tags": [1, 1]}, {"x": 1, "y": 2}]
        self.assertEqual(self.keys.transaction(body), expected)
        with self.fails(kvnode.ConflictError, "KV-CON-005"):
            failing = [{"op": "test", "path": "/tags", "value": []}]
            self.keys.transaction(lambda tx: (tx.patch("once", failing), tx.put("once", 0)))
        self.assertEqual(self.keys.get_many(["once", "twice", "new", "unread"]), [*expected, {"tags": [1, 1]}])
        self.assertEqual({entry.lease for entry in self.keys.find()}, {lease.id})

    def test_a_function_makes_more_operations_than_one_commit_takes(self):
        def body(tx):
            tx.put("first", tx.get("first", 0) + 1)
            for number in range(600):
                tx.put(f"key/{number}", {"a": 1})
                tx.patch(f"key/{number}", {"b": number})

        self.keys.transaction(body)
        self.assertEqual(self.keys.get_many(["first", "key/599"]), [1, {"a": 1, "b": 599}])
        self.assertEqual(self.keys.commit([Operation.incr("n")] * 1001), list(range(1, 1002)))

    def test_a_patch_that_doubles_a_document_again_and_again_is_refused(self):
        self.keys.put("key", {"a": "x" * 100})
        doubling = [{"op": "copy", "from": "", "path": f"/{number}"} for number in range(100)]
        with self.fails(kvnode.RejectedError, "KV-VAL-004"):
            self.keys.transaction(lambda tx: (tx.patch("key", doubling), tx.get("key")))

    def test_every_way_to_extend_a_ttl_leaves_no_lease_behind(self):
        self.keys.put("session", 0, ttl=600)
        ways = [
            lambda: self.keys.put("session", 1, ttl=600),
            lambda: self.keys.set_ttl("session", 600),
            lambda: self.keys.transaction(lambda tx: tx.put("session", 2, ttl=600)),
            lambda: self.kv.transaction(
                lambda tx: (tx.put(self.name, 1), tx.collection(self.name).put("session", 3, ttl=600))
            ),
            lambda: self.keys.commit([Operation.put("session", 4, ttl=600)]),
            lambda: self.keys.commit([Operation.set_ttl("session", 600)]),
            lambda: (self.keys.delete("session"), self.keys.incr("session", ttl=600)),
        ]
        for extend in ways * 2:
            extend()
            self.assertEqual(
                [int(each["lease"]) for each in shared_ring().leases(self.name)], [self.keys.entry("session").lease]
            )
        self.keys.delete("session")
        self.assertEqual(shared_ring().leases(self.name), [])

    def test_a_lease_of_the_program_outlasts_its_keys(self):
        with self.keys.lease(600) as lease:
            self.keys.commit([Operation.put("key", 1, lease=lease.id)])
            self.keys.delete("key")
            self.keys.put("key", 2, lease=self.keys.lease_by_id(lease.id))
        self.assertIsNone(self.keys.get("key"))
