"""The verbs that plain keys and collections share, in both of them."""

import math
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import kvnode
from kvnode import _routes
from support import TIMEOUT_S, Case, shared_ring, slow, take, until


class Verbs:
    """`self.keys` is the key space under test, and `self.p` the test's own prefix."""

    def fill(self, documents):
        self.keys.transaction(lambda tx: [tx.put(self.p + key, value) for key, value in documents.items()])

    def test_values_read_back_with_their_types(self):
        deep = []
        for _ in range(100):
            deep = [deep]
        scalars = [None, True, False, 0, -1, 2**63, -(2**64), 7**900, -(7**9000), 7**90_000, 1.0, -0.0, 1e300, 5e-324]
        texts = ["", "NaN", '{"a": 1}', 'ø\0\n"\\😀\u2028', b"", bytes(range(256))]
        nested = [[], {}, [None, b"x", {"": {"error": 1.5}}], {"$bytes": 1}, {"$hex": "a", "b": 1}, deep]
        for number, value in enumerate(scalars + texts + nested):
            with self.subTest(number):
                self.keys.put(self.p, value)
                read = self.keys.get(self.p, "missing")
                self.assertTrue(read == value and type(read) is type(value))
        self.keys.put(self.p, -0.0)
        self.assertEqual(math.copysign(1, self.keys.get(self.p)), -1)

    def test_what_would_not_read_back_is_refused(self):
        cycle = []
        cycle.append(cycle)
        tagged = [{"$bytes": "AA=="}, {"a": {"$hex": "f"}}, {"$serde_json::private::Number": "1"}]
        for value in [math.nan, [math.inf], "\ud800", cycle, *tagged]:
            self.assertRaises(ValueError, self.keys.put, self.p, value)
        for value in [{1: 2}, {1}, object()]:
            self.assertRaises(TypeError, self.keys.put, self.p, value)
        self.assertRaises(TypeError, self.keys.put, None, 1)
        self.assertRaises(TypeError, self.keys.delete, b"key")
        self.assertRaises(TypeError, self.keys.update_list, self.p, add="text")
        self.assertRaises(ValueError, self.keys.put, self.p, 1, ttl=0)
        self.assertIsNone(self.keys.entry(self.p))

    def test_odd_keys_are_listed_in_byte_order(self):
        keys = [self.p + key for key in ["", "\0", " ", '"', "$x", "%2F", "../a", "a\nb", "k" * 60_000, "\uffff", "😀"]]
        for key in keys:
            self.keys.put(key, key[-9:])
        self.assertEqual(list(self.keys.ls(self.p)), keys)
        self.assertEqual([(e.key, e.value) for e in self.keys.find(self.p)], [(key, key[-9:]) for key in keys])
        with self.fails(kvnode.RejectedError, "KV-KEY-002"):
            self.keys.put("k" * 70_000, 1)

    def test_a_ttl_is_read_changed_and_kept(self):
        keys, p = self.keys, self.p
        self.assertRaises(kvnode.NotFoundError, keys.ttl, p)
        self.assertRaises(kvnode.NotFoundError, keys.set_ttl, p, 60)
        self.assertRaises(ValueError, keys.set_ttl, p, 0)
        self.assertRaises(ValueError, keys.put, p, 1, ttl=60, keep_ttl=True)
        first = keys.put(p, 1, keep_ttl=True)
        self.assertIsNone(keys.ttl(p))
        self.assertEqual(keys.set_ttl(p, 3600, if_version=first), keys.entry(p).version)
        with self.fails(kvnode.ConflictError, "KV-CON-002"):
            keys.set_ttl(p, None, if_version=first)

        self.assertEqual(keys.incr(p, keep_ttl=True), 2)
        keys.cas(p, 2, [], keep_ttl=True)
        keys.update_list(p, add=[1], keep_ttl=True)
        self.assertEqual(keys.put(p, {}, keep_ttl=True), keys.entry(p).version)
        keys.patch(p, {"a": 1}, keep_ttl=True)
        keys.put(p + "gone", 1, ttl=3600)

        def body(tx):
            tx.put(p, {**tx.get(p), "b": 2}, keep_ttl=True)
            tx.put(p + "new", 1, ttl=7200)
            tx.put(p + "new", 2, keep_ttl=True)
            tx.delete(p + "gone")
            tx.put(p + "gone", 2, keep_ttl=True)

        keys.transaction(body)
        self.assertAlmostEqual(keys.ttl(p), 3500, delta=100)
        self.assertAlmostEqual(keys.ttl(p + "new"), 7100, delta=100)
        keys.set_ttl(p, None)
        self.assertEqual((keys.ttl(p), keys.ttl(p + "gone")), (None, None))
        self.assertEqual([entry.value for entry in keys.find(p)], [{"a": 1, "b": 2}, 2, 2])

    @slow
    def test_keys_are_listed_in_reverse_across_pages(self):
        names = [f"a{n:04}" for n in range(1002)]
        self.fill(dict.fromkeys(names[:500], 0))
        self.fill(dict.fromkeys([*names[500:], "b"], 0))
        self.assertEqual(list(self.keys.ls(self.p + "a", reverse=True)), [self.p + name for name in names[::-1]])

    def test_conditions_guard_writes(self):
        first = self.keys.put(self.p, {"a": 1}, if_absent=True)
        self.assertEqual(self.keys.entry(self.p), kvnode.Entry(self.p, {"a": 1}, first))
        with self.fails(kvnode.ConflictError, "KV-CON-001"):
            self.keys.put(self.p, 2, if_absent=True)
        second = self.keys.put(self.p, {"a": 2}, if_version=first)
        for write in (self.keys.put, self.keys.patch, lambda key, _, **when: self.keys.delete(key, **when)):
            with self.fails(kvnode.ConflictError, "KV-CON-002") as caught:
                write(self.p, {"a": 3}, if_version=first)
            self.assertEqual(caught.exception.facts["version"], str(second))
        self.assertTrue(self.keys.delete(self.p, if_version=second))
        self.assertFalse(self.keys.delete(self.p))
        self.assertEqual(self.keys.get(self.p, "default"), "default")

    def test_cas_writes_only_over_the_expected_value(self):
        with self.fails(kvnode.NotFoundError, "KV-KEY-001"):
            self.keys.cas(self.p, None, 1)
        self.keys.put(self.p, None, ttl=600)
        version = self.keys.cas(self.p, None, {"a": 1, "b": b"x"})
        for other in (None, {"a": 1.0, "b": b"x"}, {"a": 1, "b": "x"}):
            with self.fails(kvnode.ConflictError, "KV-CON-003") as caught:
                self.keys.cas(self.p, other, 2)
            self.assertEqual(caught.exception.facts["version"], str(version))
        version = self.keys.cas(self.p, {"b": b"x", "a": 1}, "text")
        entry = self.keys.entry(self.p)
        self.assertEqual((entry.value, entry.version), ("text", version))
        self.assertTrue(entry.lease or entry.ttl)

    def test_a_stale_read_says_how_old_it_is(self):
        missing = self.keys.get_stale(self.p, "default", max_age=30)
        self.assertEqual((missing.value, missing.version), ("default", 0))
        self.assertLessEqual(missing.age, 30)
        version = self.keys.put(self.p, [1])
        self.assertEqual(self.keys.get_stale(self.p, max_age=0), kvnode.Stale([1], version, 0))
        until(lambda: self.keys.get_stale(self.p).value == [1])
        self.assertRaises(ValueError, self.keys.get_stale, self.p, max_age=-1)

    def test_a_prefix_is_deleted_and_its_neighbours_stay(self):
        self.fill({"a": 1, "b": 1} | {f"a/{n}": n for n in range(510)} | {f"a/{n}" + "k" * 40_000: n for n in range(3)})
        self.assertRaises(TypeError, self.keys.delete_prefix, None)
        self.assertEqual([self.keys.delete_prefix(self.p + "a/") for _ in range(2)], [513, 0])
        self.assertEqual(list(self.keys.ls(self.p)), [self.p + "a", self.p + "b"])

    def test_patches_counters_and_lists_change_values_in_place(self):
        self.keys.patch(self.p, {"name": "Ann", "phone": "555", "tags": []})
        self.keys.patch(self.p, {"phone": None})
        version = self.keys.patch(self.p, [{"op": "add", "path": "/tags/-", "value": b"x"}])
        self.assertEqual(self.keys.patch(self.p, {"name": "Ann"}), version)
        with self.fails(kvnode.ConflictError, "KV-CON-005"):
            self.keys.patch(self.p, [{"op": "test", "path": "/name", "value": "Bob"}])
        with self.fails(kvnode.NotFoundError, "KV-KEY-001"):
            self.keys.patch(self.p + "missing", [{"op": "remove", "path": "/a"}])
        with self.fails(kvnode.RejectedError, "KV-VAL-003"):
            self.keys.incr(self.p)
        self.assertEqual(self.keys.entry(self.p), kvnode.Entry(self.p, {"name": "Ann", "tags": [b"x"]}, version))

        self.assertEqual([self.keys.incr(self.p + "n", by) for by in (1, 0, -3, 0.5)], [1, 1, -2, -1.5])
        self.keys.update_list(self.p + "l", add=[1, None, 1])
        self.keys.update_list(self.p + "l", add=["a"], remove=[1])
        self.assertEqual(self.keys.get(self.p + "l"), ["a", None, 1])

    @slow
    def test_a_key_expires_after_its_ttl(self):
        self.keys.put(self.p, 1, ttl=2)
        entry = self.keys.entry(self.p)
        self.assertTrue(entry.lease or 0 < entry.ttl <= 2)
        until(lambda: self.keys.entry(self.p) is None)

    @slow
    def test_the_largest_value_is_stored_found_and_watched(self):
        value = bytes(range(256)) * ((16 << 20) // 256 - 1)
        with self.keys.watch(self.p) as watch:
            self.keys.put(self.p, value)
            self.assertTrue(take(watch, 1) == [(self.p, value)])
        self.assertTrue(self.keys.get(self.p) == value)
        self.assertTrue([entry.value for entry in self.keys.find(self.p)] == [value])
        for size in (17 << 20, 100 << 20):
            self.assertRaises(kvnode.RejectedError, self.keys.put, self.p, "x" * size)
        self.keys.delete(self.p)

    def test_a_counter_gets_a_ttl_once_and_keeps_it(self):
        with ThreadPoolExecutor(4) as pool:
            sums = pool.map(lambda _: self.keys.incr(self.p, ttl=600), range(8))
        self.assertEqual(sorted(sums), list(range(1, 9)))
        before = self.keys.entry(self.p)
        self.assertEqual(self.keys.incr(self.p, 0.5, ttl=9000), 8.5)
        after = self.keys.entry(self.p)
        self.assertTrue(after.lease == before.lease if before.lease else 0 < after.ttl <= 600)

        self.keys.put(self.p, 5)
        self.assertEqual(self.keys.incr(self.p, ttl=600), 6)
        entry = self.keys.entry(self.p)
        self.assertTrue(entry.lease or entry.ttl)
        for value in ("text", True):
            self.keys.put(self.p, value)
            self.assertRaises(kvnode.RejectedError, self.keys.incr, self.p, ttl=600)
        self.assertRaises(ValueError, self.keys.incr, self.p, ttl=0)

    def test_a_word_without_quotes_is_refused(self):
        for read in (lambda *args: list(self.keys.find(*args)), self.keys.watch, self.keys.mirror):
            read(self.p, "active != true")
            self.assertRaisesRegex(kvnode.RejectedError, "write true", read, self.p, "active != True")

    def test_a_write_that_depends_on_the_value_keeps_the_ttl(self):
        self.keys.put(self.p, 1, ttl=3600)
        self.keys.incr(self.p)
        self.keys.cas(self.p, 2, 3)
        self.keys.commit([kvnode.Operation.cas(self.p, 3, 4)])
        self.keys.commit([kvnode.Operation.incr(self.p), kvnode.Operation.cas(self.p, 5, {})])
        self.keys.patch(self.p, {"a": 1})
        self.assertIsNotNone(self.keys.ttl(self.p))

    def test_find_binds_parameters_as_values(self):
        trap = 'x" or city != "'
        self.fill({"1": {"city": "Oslo", "age": 41}, "2": {"city": "Oslo", "age": 9}, "3": {"city": trap}, "4": 7})

        def find(where, **params):
            return [entry.key.removeprefix(self.p) for entry in self.keys.find(self.p, where, params)]

        self.assertEqual(find("city == $city and age >= $age", city="Oslo", age=30), ["1"])
        self.assertEqual(find("city == $city", city=trap), ["3"])
        self.assertEqual(find("city == $city", city="$city"), [])
        with self.fails(kvnode.RejectedError, "KV-FIND-001") as caught:
            find("age >= 30 and and")
        self.assertIn("offset", caught.exception.facts)
        for where in ("city == $unbound", "", "(" * 10_000):
            self.assertRaises(kvnode.RejectedError, find, where)
        self.assertRaises(kvnode.RejectedError, self.keys.watch, self.p, "age >")

    def test_find_and_ls_page_lazily(self):
        for part in range(2):
            self.fill({f"{n:04}": {"n": n} for n in range(part * 550, part * 550 + 550)})
        self.assertEqual(len(list(self.keys.ls(self.p))), 1100)
        matches = self.keys.find(self.p, "n >= 10")
        self.assertEqual(matches.keys_read, 0)
        self.assertEqual(next(matches).value, {"n": 10})
        read_for_one_page = matches.keys_read
        self.assertEqual([entry.value["n"] for entry in matches], list(range(11, 1100)))
        self.assertGreater(matches.keys_read, read_for_one_page)
        for limit in (0, 3, 1001):
            self.assertEqual(len(list(self.keys.find(self.p, limit=limit))), limit)

    def test_an_index_is_used_until_it_is_removed(self):
        self.fill({f"{n:02}": {"spec": {"n": n}} for n in range(60)})

        def find():
            matches = self.keys.find(self.p, "spec.n == 7")
            self.assertEqual([entry.key for entry in matches], [self.p + "07"])
            return matches

        self.keys.add_index("spec.n", self.p)
        self.assertIn(kvnode.Index("spec.n", self.p), self.keys.indexes())
        until(lambda: (matches := find()).indexes == {"spec.n"} and matches.keys_read < 10)
        self.keys.remove_index("spec.n", self.p)
        self.assertNotIn(kvnode.Index("spec.n", self.p), self.keys.indexes())
        until(lambda: not find().indexes)

    def test_concurrent_transactions_lose_no_update(self):
        self.fill({"a": 100, "b": 0})

        def transfer(tx):
            a, b = tx.get(self.p + "a"), tx.get(self.p + "b")
            tx.put(self.p + "a", a - 1)
            tx.put(self.p + "b", b + 1)
            return b

        with ThreadPoolExecutor(4) as pool:
            seen = pool.map(lambda _: self.keys.transaction(transfer), range(20))
        self.assertEqual(sorted(seen), list(range(20)))
        self.assertEqual(self.keys.transaction(lambda tx: [tx.get(self.p + key) for key in "ab"]), [80, 20])

    def test_a_transaction_runs_again_after_a_conflict_on_a_missing_key(self):
        seen = []

        def body(tx):
            seen.append(tx.get(self.p + "read"))
            if len(seen) == 1:
                self.keys.put(self.p + "read", "new")
            tx.put(self.p + "written", seen[-1])

        self.keys.transaction(body)
        self.assertEqual((seen, self.keys.get(self.p + "written")), ([None, "new"], "new"))

        def never_commits(tx):
            tx.put(self.p + "written", tx.get(self.p + "n"))
            self.keys.incr(self.p + "n")

        with self.fails(kvnode.ConflictError, "KV-TX-001"):
            self.keys.transaction(never_commits, timeout=0.2)

    def test_a_transaction_sees_its_own_writes_and_an_exception_discards_them(self):
        self.fill({"old": [1]})

        def body(tx):
            tx.get(self.p + "old").append(2)
            self.assertEqual(tx.get(self.p + "old"), [1])
            tx.delete(self.p + "old")
            tx.put(self.p + "new", (b"x", None))
            self.assertEqual((tx.get(self.p + "old", "gone"), tx.get(self.p + "new")), ("gone", [b"x", None]))
            raise KeyError

        self.assertRaises(KeyError, self.keys.transaction, body)
        self.assertEqual(list(self.keys.ls(self.p)), [self.p + "old"])
        self.assertRaises(RuntimeError, self.keys.transaction(lambda tx: tx).put, self.p, 1)

    def test_a_blocking_transaction_refuses_an_async_function(self):
        self.needs_blocking_client()

        async def forgotten(tx):
            tx.put(self.p, 1)

        self.assertRaises(TypeError, self.keys.transaction, forgotten)

    def test_a_watch_lists_follows_and_resumes_from_its_position(self):
        a, b = self.p + "a", self.p + "b"
        self.keys.put(a, 1)
        with self.keys.watch(self.p, with_values=True) as watch:
            self.assertEqual(take(watch, 1), [(a, 1)])
            version = self.keys.put(b, None)
            self.assertEqual(next(e for e in watch if e.key == b), kvnode.Event(b, None, version))
            position = watch.position
        self.assertEqual(list(watch), [])
        self.keys.delete(a)
        with self.keys.watch(self.p, position=position) as watch:
            until(lambda: take(watch, 1) == [(a, "gone")])
            self.assertTrue(watch.is_current)

    def test_a_key_that_stops_matching_is_reported_as_deleted(self):
        with self.keys.watch(self.p, "state == $state", {"state": "ready"}) as watch:
            self.assertIsNone(watch.poll(0.05))
            self.keys.put(self.p, {"state": "ready"})
            self.assertEqual(take(watch, 1), [(self.p, {"state": "ready"})])
            self.keys.patch(self.p, {"state": "done"})
            until(lambda: take(watch, 1) == [(self.p, "gone")])

    def test_closing_the_client_wakes_a_watcher(self):
        watch = self.keys.watch(self.p)
        with ThreadPoolExecutor(1) as pool:
            events = pool.submit(list, watch)
            time.sleep(0.1)
            self.kv.close()
            self.assertEqual(events.result(TIMEOUT_S), [])
        self.assertRaises(RuntimeError, self.keys.get, self.p)

    def test_a_mirror_follows_the_ring(self):
        self.fill({"a": 1, "b": 2})
        with self.keys.mirror(self.p) as mirror:
            self.assertEqual(dict(mirror), {self.p + "a": 1, self.p + "b": 2})
            self.keys.delete(self.p + "a")
            self.keys.put(self.p + "c", None)
            self.assertTrue(mirror.wait_for(lambda m: m == {self.p + "b": 2, self.p + "c": None}, TIMEOUT_S))
            self.assertFalse(mirror.wait_for(lambda m: "other" in m, 0.01))
        self.assertRaises(RuntimeError, mirror.get, self.p + "b")

    @slow
    def test_many_mirrors_converge(self):
        mirrors = [self.keys.mirror(self.p) for _ in range(100)]
        for n in range(100):
            self.keys.put(f"{self.p}{n % 10}", n)
        expected = {f"{self.p}{n % 10}": n for n in range(100)}
        self.assertTrue(all(mirror.wait_for(lambda m: m == expected, TIMEOUT_S) for mirror in mirrors))


class PlainKeys(Verbs, Case):
    def setUp(self):
        self.keys = self.kv = self.client(timeout=30)
        self.p = self.name + "/"

    def test_the_command_line_sees_the_same_documents(self):
        self.keys.put(self.p, {"a": [1, b"\0"]})
        self.assertEqual(shared_ring().output("get", self.p).strip(), '{"a":[1,{"$bytes":"AA=="}]}')

    def test_a_prefix_that_was_deleted_in_part_is_not_reported_as_untouched(self):
        self.fill({f"{n}" + "k" * 40_000: n for n in range(3)})
        refusal = kvnode.UnavailableError("KV-OP-001", "no quorum", "cause", "fix")
        transport = self.kv._inner._transport
        call = transport.call

        async def refuse_the_second_batch(method, request, *rest, **more):
            if method == "kv/batch" and len(request["operations"]) == 1:
                raise refusal
            return await call(method, request, *rest, **more)

        with mock.patch.object(transport, "call", refuse_the_second_batch):
            self.assertRaisesRegex(kvnode.OutcomeUnknownError, "2 keys were deleted", self.keys.delete_prefix, self.p)
            self.assertRaises(kvnode.UnavailableError, self.keys.delete_prefix, self.p)
        self.assertEqual(self.keys.delete_prefix(self.p), 1)

    def test_the_batches_of_a_deletion_share_at_most_one_partition(self):
        self.fill({str(n): n for n in range(600)})
        transport = self.kv._inner._transport
        call, batches = transport.call, []
        leaders = _routes.Leaders({"nodes": [], "leaders": [0] * 1024, "replication_factor": 3})

        async def record(method, request, *rest, **more):
            if method == "kv/batch":
                batches.append({leaders.partition_of(each["delete"]["key"]) for each in request["operations"]})
            return await call(method, request, *rest, **more)

        with mock.patch.object(transport, "call", record):
            self.assertEqual(self.keys.delete_prefix(self.p), 600)
        first, second = batches
        self.assertLessEqual(len(first & second), 1)

    def test_a_prefix_is_deleted_in_smaller_batches_if_the_node_is_short_of_memory(self):
        self.fill({str(n): n for n in range(9)})
        transport = self.kv._inner._transport
        call = transport.call

        async def refuse_large_batches(method, request, *rest, **more):
            if method == "kv/batch" and len(request["operations"]) > 2:
                raise kvnode.UnavailableError("KV-REQ-007", "not enough memory", "cause", "fix")
            return await call(method, request, *rest, **more)

        with mock.patch.object(transport, "call", refuse_large_batches):
            self.assertEqual(self.keys.delete_prefix(self.p), 9)

    def test_a_commit_changes_and_keeps_a_ttl(self):
        self.keys.put(self.p, 1)
        operations = [kvnode.Operation.set_ttl(self.p, 3600), kvnode.Operation.incr(self.p, keep_ttl=True)]
        self.assertEqual(self.kv.commit(operations), [None, 2])
        self.assertAlmostEqual(self.keys.ttl(self.p), 3500, delta=100)

    def test_a_commit_compares_and_swaps(self):
        self.keys.put(self.p, 1)
        operations = [kvnode.Operation.cas(self.p, 1, 2), kvnode.Operation.incr(self.p + "n")]
        self.assertEqual(self.kv.commit(operations), [None, 1])
        with self.fails(kvnode.ConflictError, "KV-CON-003"):
            self.kv.commit(operations)
        self.assertEqual(self.kv.get_many([self.p, self.p + "n"]), [2, 1])

    def test_a_transaction_may_write_more_keys_than_one_call(self):
        self.fill({str(n): n for n in range(1001)})
        self.assertEqual(len(list(self.keys.ls(self.p))), 1001)
        with self.fails(kvnode.RejectedError, "KV-KEY-002"):
            self.fill({"first": 1, "k" * 70_000: 2})
        self.assertIsNone(self.keys.entry(self.p + "first"))


class CollectionKeys(Verbs, Case):
    def setUp(self):
        self.kv = self.client(timeout=30)
        self.keys = self.kv.collection(self.name)
        self.p = "p/"

    def test_a_collection_needs_a_name(self):
        with self.fails(kvnode.RejectedError, "KV-REQ-001"):
            self.kv.collection("")

    def test_a_refused_put_with_a_ttl_leaves_no_lease(self):
        keys = self.client(shared_ring().endpoints[0]).collection(self.name)
        keys.put("key", 1)
        self.assertRaises(kvnode.ConflictError, keys.put, "key", 2, ttl=600, if_absent=True)
        self.assertEqual(shared_ring().leases(self.name), [])

    def test_a_transaction_claims_a_job_for_as_long_as_its_lease_lasts(self):
        def claim(tx):
            if is_free := tx.get("claim") is None:
                tx.put("claim", "mine", lease=lease)
                tx.put("attempts", tx.get("attempts", 0) + 1)
            return is_free

        with self.keys.lease(600) as lease, ThreadPoolExecutor(4) as pool:
            self.assertEqual(sum(pool.map(self.keys.transaction, [claim] * 4)), 1)
            self.assertEqual(self.keys.entry("claim").lease, lease.id)
            self.assertRaises(ValueError, self.kv.collection("other").transaction, claim)
            self.assertRaises(ValueError, self.keys.transaction, lambda tx: tx.put("claim", 1, ttl=1, lease=lease))
        with self.fails(kvnode.NotFoundError, "KV-COL-003"):
            self.keys.transaction(claim)
        self.assertEqual([(entry.key, entry.value) for entry in self.keys.find()], [("attempts", 1)])

    def test_a_transaction_leaves_only_the_leases_of_its_last_puts_with_a_ttl(self):
        def body(tx):
            if tx.get("disturbed") is None:
                self.keys.put("disturbed", True)
            for key, ttl in (("expires", 600), ("stays", 700), ("deleted", 800)):
                tx.put(key, 1, ttl=ttl)
            tx.put("stays", 2)
            tx.delete("deleted")

        self.keys.transaction(body)
        (lease,) = (int(each["lease"]) for each in shared_ring().leases(self.name))
        leases = {entry.key: entry.lease for entry in self.keys.find()}
        self.assertEqual(leases, {"disturbed": None, "expires": lease, "stays": None})

    def test_a_prefix_that_is_too_large_for_one_revision_is_deleted_in_several(self):
        self.fill({"a": 0, "q": 0} | {f"p/{n}": n for n in range(5)})
        transport = self.kv._inner._transport
        call = transport.call
        refusals = [kvnode.RejectedError("KV-COL-005", "too large", "cause", "fix")] * 2

        async def refuse_the_whole_prefix(method, request, *args, **more):
            if method == "collections/edit" and refusals and "prefix" in request["then"][0]["delete"]["span"]:
                raise refusals.pop()
            return await call(method, request, *args, **more)

        with (
            mock.patch.object(transport, "call", refuse_the_whole_prefix),
            mock.patch("kvnode._prefix.PART_KEYS_MAX", 2),
        ):
            self.assertEqual(self.keys.delete_prefix(self.p + "p/"), 5)
        self.assertEqual((refusals, list(self.keys.ls(self.p))), ([], [self.p + "a", self.p + "q"]))

    def test_a_deleted_prefix_is_found_in_the_history_and_undone(self):
        first = self.keys.put("p/a", 1)
        second = self.keys.put("p/a", None)
        self.keys.put("p/b", 3)
        self.assertEqual(self.keys.delete_prefix("p/"), 2)
        deletion, *older = self.keys.history("p/a")
        self.assertTrue(deletion.is_deleted)
        self.assertEqual(older, [kvnode.Event("p/a", None, second), kvnode.Event("p/a", 1, first)])

        changes = (kvnode.UndoChange("p/a", "restore"), kvnode.UndoChange("p/b", "restore"))
        self.assertEqual(self.keys.undo(deletion.version, dry_run=True), kvnode.Undo(0, 2, 0, 0, changes))
        self.assertEqual(list(self.keys.ls()), [])
        self.assertGreater(self.keys.undo(deletion.version).revision, deletion.version)
        self.assertEqual({entry.key: entry.value for entry in self.keys.find()}, {"p/a": None, "p/b": 3})
        self.assertRaisesRegex(
            kvnode.ConflictError, r"history\(key\).*skip_changed=True", self.keys.undo, deletion.version
        )
        self.assertEqual(self.keys.undo(deletion.version, skip_changed=True).skipped, 2)
        self.assertRaises(kvnode.NotAppliedError, self.keys.undo, deletion.version + 1000)
        with self.fails(kvnode.NotFoundError, "KV-COL-011"):
            self.keys.undo(first - 1)
        with self.keys.watch_from(first, "p/a") as watch:
            self.assertEqual([value for _, value in take(watch, 4)], [1, None, "gone", None])

    def test_a_part_of_a_transaction_is_undone_only_on_request(self):
        def body(tx):
            tx.put(self.name, 1)
            tx.collection(self.name).put("half", 1)

        self.kv.transaction(body)
        revision = next(self.keys.history("half")).version
        with self.fails(kvnode.NotAppliedError, "KV-COL-013"):
            self.keys.undo(revision)
        self.assertEqual(self.keys.undo(revision, partial=True).deleted, 1)

    def test_several_revisions_are_undone_as_one_change(self):
        self.keys.put("p/a", 1)
        first = self.keys.put("p/a", 2)
        self.keys.put("other", 3)
        self.keys.delete_prefix("p/")
        last = next(self.keys.history("p/a")).version
        self.assertEqual(self.keys.undo([first, last], dry_run=True).restored, 1)
        self.keys.undo(range(first, last + 1), prefix="p/")
        self.assertEqual({entry.key: entry.value for entry in self.keys.find()}, {"p/a": 1, "other": 3})
        self.assertRaises(ValueError, self.keys.undo, [])

    @slow
    def test_a_long_history_is_paged(self):
        for _ in range(1010):
            self.keys.incr("n")
        self.assertEqual([event.value for event in self.keys.history("n")], list(range(1010, 0, -1)))
