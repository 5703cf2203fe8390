"""A commit is applied at most once: its point and its repetitions."""

import contextlib
import os
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import kvnode
from kvnode import Operation, _attempt, _cache
from kvnode._blocking.threads import run
from kvnode._transport import Effect
from support import Case, Proxy, shared_ring

COMMIT, POINT = "transactions/commit", "transactions/point"


def increment(part, key):
    part.put(key, part.get(key, 0) + 1)


class Counters(Case):
    def kinds(self, kv):
        """Returns each kind of transaction as its key space, a function that counts, and what it has counted."""
        name, items = self.name, kv.collection(self.name)

        def mixed(tx):
            increment(tx, name + "/mixed")
            increment(tx.collection(name), "mixed")

        return [
            (kv, lambda tx: increment(tx, name), lambda: {kv.get(name)}),
            (items, lambda tx: increment(tx, "alone"), lambda: {items.get("alone")}),
            (kv, mixed, lambda: {kv.get(name + "/mixed"), items.get("mixed")}),
        ]

    @contextlib.contextmanager
    def sendings(self, intercept):
        """Passes each sending to `intercept`, with its method, its body, and a function that makes it."""
        exchange = _attempt.Attempt.exchange

        async def intercepted(attempt, method, body, *options):
            return await intercept(method, body, lambda: exchange(attempt, method, body, *options))

        with mock.patch.object(_attempt.Attempt, "exchange", intercepted):
            yield


class Commits(Counters):
    def test_a_lost_request_or_response_is_sent_again_and_applied_once(self):
        proxy = self.closing(Proxy(shared_ring().endpoints[0]))
        kv = self.client(proxy.endpoint)
        for keys, count, counted in self.kinds(kv):
            body = mock.Mock(side_effect=count)
            for fault in ("lose_response_to", "lose_request"):
                setattr(proxy, fault, b"commit_id")
                keys.transaction(body)
            self.assertEqual((counted(), body.call_count), ({2}, 2))
        items, proxy.lose_response_to = kv.collection(self.name), b"commit_id"
        self.assertIn(
            items.commit([Operation.incr("listed"), Operation.put("expiring", 1, ttl=600)]), (None, [1, None])
        )
        self.assertEqual((items.get_many(["listed", "expiring"]), proxy.losses), ([1, 1], 7))

    def test_a_commit_that_a_proxy_repeats_is_applied_once(self):
        async def repeat(method, body, send):
            if method == COMMIT:
                shared_ring().call(method, **kvnode._wire.loads(body))
            return await send()

        with self.sendings(repeat):
            for keys, count, counted in self.kinds(self.client()):
                keys.transaction(count)
                self.assertEqual(counted(), {1})

    def test_after_a_lost_response_no_error_is_a_verdict(self):
        refusals = [
            kvnode.ConflictError("KV-TX-001", "conflict", "cause", "fix"),
            kvnode.AccessDeniedError("KV-ACC-002", "denied", "cause", "fix"),
            kvnode.RejectedError("KV-REQ-004", "unknown path", "cause", "fix"),
        ]

        async def lose_and_refuse(method, body, send):
            if method != COMMIT:
                return await send()
            bodies.append(body)
            if len(bodies) == 1:
                await send()
                raise kvnode.OutcomeUnknownError("KV-CONN-003", "lost", "cause", "fix")
            if len(bodies) <= 1 + len(refusals):
                raise refusals[len(bodies) - 2]
            return await send()

        for keys, count, counted in self.kinds(self.client(shared_ring().endpoints[0], route_to_leader=False)):
            bodies = []
            with self.sendings(lose_and_refuse):
                keys.transaction(count)
            self.assertEqual((counted(), len(bodies), len(set(bodies))), ({1}, 5, 1))

    def test_an_error_status_never_makes_the_function_run_again(self):
        async def refuse(method, body, send):
            if method == COMMIT:
                raise kvnode.ConflictError("KV-TX-001", "conflict", "cause", "fix")
            return await send()

        for keys, count, _ in self.kinds(self.client()):
            body = mock.Mock(side_effect=count)
            with self.sendings(refuse), self.fails(kvnode.NotAppliedError, "KV-TX-001"):
                keys.transaction(body)
            self.assertEqual(body.call_count, 1)

    def test_a_point_serves_many_commits_but_not_a_large_one(self):
        kv = self.client(route_to_leader=False)
        for keys in (kv, kv.collection(self.name)):
            with self.calls(kv) as sent:
                for value in (1, 2, "x" * (256 << 10), 3):
                    keys.commit([Operation.put(self.name, value)])
            self.assertEqual([method for method, _ in sent], [POINT, COMMIT, COMMIT, POINT, COMMIT, COMMIT])
            self.assertGreater(sent[3][1]["commit_bytes"], 256 << 10)

    def test_a_point_of_a_recreated_ring_is_reported_and_dropped(self):
        ring = self.own_ring(1)
        items = self.client(ring.endpoints).collection("items")
        with mock.patch.object(_cache.Stopwatch, "elapsed_s", 0):
            items.commit([Operation.incr("n")])
            ring.kill(0)
            ring.start()
            with self.fails(kvnode.OutcomeUnknownError, "KV-TX-005"):
                items.commit([Operation.incr("n")])
            self.assertEqual(items.commit([Operation.incr("n")]), [1])

    def test_a_retry_that_ends_in_the_queue_keeps_its_place_and_its_keys(self):
        async def delay(method, body, send):
            request = kvnode._wire.loads(body)
            if method != COMMIT and request.get("conflicts"):
                waits.append(request)
                if len(waits) == 1:
                    raise kvnode.ConflictError("KV-TX-001", "conflict", "cause", "fix", {"place": "7"})
            return await send()

        def body(tx):
            count = sum(tx.get(key, 0) for key in names)
            if not tx._inner._turn.conflicts:
                keys.incr(names[1])
            tx.put(names[0], count)

        kv, names = self.client(), [self.name + "/a", self.name + "/b"]
        for keys in (kv, kv.collection(self.name)):
            waits = []
            with self.sendings(delay):
                keys.transaction(body)
            # A retry with a place also tells its pace.
            pace = {"last_run_milliseconds": mock.ANY, "wait_milliseconds": mock.ANY}
            self.assertEqual(waits[1], {**waits[0], "conflicts": 2, "place": 7, **pace})
            self.assertEqual((len(waits), keys.get(names[0])), (2, 1))

    def test_the_cache_is_bounded_and_its_entries_expire(self):
        cache = _cache.Cache()
        for key in range(3 * _cache.ENTRIES_MAX):
            cache.put(key, "value", 600)
        cache.put("expired", "value", 0)
        self.assertLessEqual(len(cache._entries), _cache.ENTRIES_MAX)
        self.assertIsNone(cache.get("expired"))


class ShortRetention(Counters):
    """A ring that keeps commit IDs for 1.5 s, and forgets some all the time."""

    RETENTION_S = 1.5

    def setUp(self):
        with mock.patch.dict(os.environ, WIRE_TEST_COMMIT_RETENTION_MS=str(int(self.RETENTION_S * 1000))):
            self.ring = self.own_ring(1)
        self.kv, stop = self.client(self.ring.endpoints), threading.Event()
        other, pool = self.closing(kvnode.Client(self.ring.endpoints)), ThreadPoolExecutor(1)

        def keep_busy():
            while not stop.wait(0.05):
                # These keys cover all partitions.
                for number in range(48):
                    other.commit([Operation.incr(f"busy/{number}")])
                other.collection(self.name).commit([Operation.incr("busy")])

        self.addCleanup(pool.submit(keep_busy).result)
        self.addCleanup(stop.set)

    def test_a_function_that_is_slower_than_the_retention_commits_at_its_first_attempt(self):
        def run_slowly(kind):
            keys, count, counted = kind
            keys.transaction(count)
            body = mock.Mock(side_effect=lambda tx: (count(tx), time.sleep(4 * self.RETENTION_S)))
            keys.transaction(body)
            return counted(), body.call_count

        with ThreadPoolExecutor(3) as pool:
            self.assertEqual(list(pool.map(run_slowly, self.kinds(self.kv))), [({2}, 1)] * 3)

    def test_a_repetition_beyond_the_retention_is_unknown_and_applies_nothing(self):
        proxy = self.closing(Proxy(self.ring.endpoints[0]))
        items = self.client(proxy.endpoint).collection(self.name)

        def count(tx):
            increment(tx, "n")
            proxy.lose_response_to, proxy.refuses = b"commit_id", True
            threading.Timer(4 * self.RETENTION_S, setattr, (proxy, "refuses", False)).start()

        body = mock.Mock(side_effect=count)
        with self.fails(kvnode.OutcomeUnknownError, "KV-TX-005"):
            items.transaction(body)
        self.assertEqual((items.get("n"), body.call_count), (1, 1))


class OlderNode(Counters):
    def test_a_call_that_the_node_does_not_know_says_what_to_upgrade(self):
        transport = self.client()._inner._transport
        for method, request in (("kv/future", {}), ("kv/put", {"key": self.name, "value": 1, "future": 1})):
            with self.fails(kvnode.RejectedError, "KV-BAK-013") as caught:
                run(transport.call(method, request, Effect.WRITE))
            self.assertIn("upgrade all nodes", caught.exception.fix)
        self.assertIsNone(self.client().get(self.name))
