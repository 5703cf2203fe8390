"""Transactions on plain keys: their calls, their errors and their progress."""

import contextlib
import itertools
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import kvnode
from kvnode import Operation
from support import Case, Proxy, shared_ring, slow, until


class Transactions(Case):
    def setUp(self):
        self.kv, self.other = self.client(timeout=30), self.client(timeout=30)
        self.a, self.b, self.c = (f"{self.name}/{key}" for key in "abc")

    def fill(self, count, value):
        keys = [f"{self.name}/{number}" for number in range(count)]
        self.other.commit(Operation.put(key, value) for key in keys)
        return keys

    def move(self, source, target):
        return self.other.commit([Operation.incr(source, -1), Operation.incr(target, 1)])

    @contextlib.contextmanager
    def requests(self):
        sent, transport = [], self.kv._inner._transport
        with mock.patch.object(transport, "call", wraps=transport.call) as call:
            yield sent
        sent += [each.args[1] for each in call.call_args_list]

    def test_get_many_keeps_the_order_and_takes_one_call(self):
        self.kv.put(self.b, None)
        self.kv.put(self.c, 3)
        with self.requests() as sent:
            self.assertEqual(self.kv.get_many([self.c, self.a, self.b, self.c], "none"), [3, "none", None, 3])
            self.assertEqual(self.kv.get_many([]), [])
        self.assertEqual([request["only_reads"] for request in sent], [True])
        self.assertRaises(TypeError, self.kv.get_many, self.a)

    def test_more_keys_than_one_call_takes_are_committed_and_read(self):
        self.assertEqual(self.kv.get_many(self.fill(1001, 1)), [1] * 1001)

    @slow
    def test_get_many_reads_more_than_one_response_holds(self):
        keys, value = self.fill(5, 0), "x" * (14 << 20)
        for key in keys:
            self.kv.put(key, value)
            self.addCleanup(self.kv.delete, key)
        self.assertTrue(self.kv.get_many(keys) == [value] * 5)

    def test_a_transfer_takes_two_calls(self):
        def transfer(tx):
            a, b = tx.get_many([self.a, self.b], 0)
            tx.put(self.a, a - 1)
            tx.put(self.b, b + 1)

        with self.requests() as sent:
            self.kv.transaction(transfer)
        self.assertEqual((len(sent), self.kv.get_many([self.a, self.b])), (2, [-1, 1]))

    def test_many_reads_carry_no_growing_log_and_are_still_validated(self):
        keys, seen = self.fill(100, "x" * 500), []

        def body(tx):
            seen.append([tx.get(key) for key in keys][-1])
            if len(seen) == 1:
                self.other.put(keys[-1], "changed")
            tx.put(self.a, seen[-1])

        with self.requests() as sent:
            self.kv.transaction(body)
        self.assertEqual(self.kv.get(self.a), "changed")
        self.assertLess(sum(len(request.get("log", "")) for request in sent), 200_000)

    def test_a_reader_finishes_although_its_keys_change_during_every_attempt(self):
        for fails in (False, True):
            totals = []

            def total(tx, totals=totals, fails=fails):
                a = tx.get(self.a, 0)
                self.move(self.a, self.b)
                totals.append(a + tx.get(self.b, 0))
                if fails:
                    tx.put(self.c, "never")
                    raise ValueError(totals[-1])

            with self.assertRaisesRegex(ValueError, "^0$") if fails else contextlib.nullcontext():
                self.kv.transaction(total)
            self.assertEqual((totals, self.kv.get(self.c)), ([1, 0], None))

    def test_an_exception_from_consistent_reads_is_passed_on_at_once(self):
        body = mock.Mock(side_effect=lambda tx: tx.get(self.a) + tx.get(self.b))
        self.assertRaises(TypeError, self.kv.transaction, body)
        self.assertEqual(body.call_count, 1)

    def test_a_stop_iteration_of_the_function_keeps_its_type(self):
        self.needs_blocking_client()
        self.assertRaises(StopIteration, self.kv.transaction, lambda tx: next(iter(tx.get(self.a, []))))

    def test_an_exception_from_inconsistent_reads_is_a_conflict_at_the_timeout(self):
        def body(tx):
            a = tx.get(self.a, 0)
            self.move(self.a, self.b)
            assert a + tx.get(self.b) == 0

        with self.fails(kvnode.ConflictError, "KV-TX-001"):
            self.kv.transaction(body, timeout=0)

    def test_an_interrupted_commit_is_not_run_again(self):
        call, interrupts = self.kv._inner._transport.call, [TimeoutError()]

        async def interrupted(method, request, *options):
            response = await call(method, request, *options)
            if "commit_id" in request and interrupts:
                raise interrupts.pop()
            return response

        with mock.patch.object(self.kv._inner._transport, "call", interrupted), self.assertRaises(TimeoutError):
            self.kv.transaction(lambda tx: tx.put(self.a, tx.get(self.a, 0) + tx.get(self.b, 1)))
        self.assertEqual(self.kv.get(self.a), 1)

    def test_a_commit_returns_its_results_or_writes_nothing(self):
        operations = [Operation.get(self.a), Operation.incr(self.a, 2), Operation.delete(self.b)]
        operations += [Operation.update_list(self.b, add=[1]), Operation.get(self.b)]
        self.assertEqual(self.kv.commit(operations), [None, 2, False, None, [1]])
        with self.fails(kvnode.ConflictError, "KV-CON-001"):
            self.kv.commit([Operation.get(self.c), Operation.incr(self.a), Operation.put(self.b, 1, if_absent=True)])
        self.assertEqual((self.kv.commit([Operation.get(self.a)]), self.kv.commit([])), ([2], []))

    def test_contending_commits_are_each_applied_once(self):
        with ThreadPoolExecutor(8) as pool:
            results = list(pool.map(self.move, [self.a] * 40, itertools.repeat(self.b)))
        self.assertEqual(sorted(results), [[-n, n] for n in range(40, 0, -1)])

    def test_a_commit_takes_one_call_once_it_has_a_point(self):
        self.kv = self.client(route_to_leader=False)
        self.kv.commit([Operation.incr(self.a)])
        with self.requests() as sent:
            self.kv.commit([Operation.incr(self.a), Operation.incr(self.b)])
        self.assertEqual(["commit_id" in request for request in sent], [True])

    def test_a_lost_call_is_confirmed_or_runs_again(self):
        proxy = self.closing(Proxy(shared_ring().endpoints[0]))
        kv, operations = self.client(proxy.endpoint), [Operation.incr(self.a), Operation.incr(self.b)]
        proxy.lose_response_to = b"commit_id"
        self.assertIsNone(kv.commit(operations))
        proxy.lose_request = b"commit_id"
        self.assertEqual(kv.commit(operations), [2, 2])
        self.assertEqual((kv.get_many([self.a, self.b]), proxy.losses), ([2, 2], 2))

    def test_patches_are_seen_and_applied_once(self):
        self.kv.put(self.a, {"tags": []})

        def body(tx):
            tx.patch(self.a, [{"op": "add", "path": "/tags/-", "value": 1}])
            tx.put(self.b, {"x": 1})
            tx.patch(self.b, {"y": 2})
            return tx.get_many([self.a, self.b])

        expected = [{"tags": [1]}, {"x": 1, "y": 2}]
        self.assertEqual(self.kv.transaction(body), expected)
        for key in (self.a, self.c):
            with self.assertRaises(kvnode.NotAppliedError):
                failing = [{"op": "test", "path": "/tags", "value": []}]
                self.kv.transaction(lambda tx, key=key, failing=failing: (tx.patch(key, failing), tx.put(key, 0)))
        self.assertEqual(self.kv.get_many([self.a, self.b, self.c]), [*expected, None])

    def test_keys_expire_after_their_ttl(self):
        self.kv.transaction(lambda tx: tx.put(self.a, 1, ttl=600))
        self.kv.transaction(lambda tx: tx.put(self.b, tx.get(self.b), ttl=600))
        self.kv.commit([Operation.put(self.c, 1, ttl=0.2), Operation.patch(self.name, {"x": 1})])
        self.assertTrue(all(500 < self.kv.entry(key).ttl <= 600 for key in (self.a, self.b)))
        until(lambda: self.kv.entry(self.c) is None)
