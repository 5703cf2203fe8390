"""Transactions that use plain keys together with a collection, a lock or a lease."""

import contextlib
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import kvnode
from kvnode import Operation
from support import Case, shared_ring

COMMIT = "transactions/commit"


class MixedTransactions(Case):
    def setUp(self):
        self.kv, self.other = self.client(timeout=30), self.client(timeout=30)
        self.items, self.key = self.kv.collection(self.name), self.name

    def move(self, tx):
        items = tx.collection(self.name)
        plain, item = tx.get(self.key, 0), items.get("n", 0)
        tx.put(self.key, plain - 1)
        items.put("n", item + 1)
        return plain + item

    def state(self):
        return self.kv.get(self.key), self.items.get("n")

    def test_a_job_is_assigned_under_a_lock_and_claimed_with_the_lease_of_its_worker(self):
        kv, worker = self.kv, "ann"
        kv.put("job/7", {"state": "new", "task": 1})
        lease = self.other.collection("control").lease(600)
        worker_lease_id = lease.id

        def assign(tx):
            job = tx.get("job/7")
            tx.put("job/7", {**job, "state": "running"})
            tx.collection("control").put("claim/7", worker, lease=worker_lease_id)

        with kv.collection("control").lock("leader") as lock:
            kv.transaction(assign, holding=lock)
        self.assertEqual(
            (kv.get("job/7"), kv.collection("control").get("claim/7")), ({"state": "running", "task": 1}, "ann")
        )
        lease.revoke()
        self.assertIsNone(kv.collection("control").get("claim/7"))

    def test_writers_and_readers_see_both_parts_at_one_instant(self):
        def total(tx):
            return tx.get(self.key, 0) + tx.collection(self.name).get("n", 0)

        with ThreadPoolExecutor(4) as pool:
            totals = list(pool.map(self.kv.transaction, [self.move, total] * 20))
        self.assertEqual((set(totals), self.state()), ({0}, (-20, 20)))

    def test_a_change_of_either_part_makes_the_function_run_again(self):
        for disturb in (lambda: self.other.incr(self.key, 10), lambda: self.other.collection(self.name).incr("n", 10)):
            totals = []

            def body(tx, totals=totals, disturb=disturb):
                totals.append(self.move(tx))
                if len(totals) == 1:
                    disturb()

            self.kv.transaction(body)
            self.assertEqual(totals[1:], [totals[0] + 10])
        self.assertEqual(self.state(), (8, 12))

    def test_a_failure_in_either_part_leaves_both_unchanged(self):
        self.kv.transaction(self.move)
        failing = [{"op": "test", "path": "", "value": "other"}]
        for pick in (lambda tx: tx, lambda tx: tx.collection(self.name)):
            with self.fails(kvnode.NotFoundError, "KV-KEY-001"):
                self.kv.transaction(lambda tx, pick=pick: (self.move(tx), pick(tx).patch(self.key + "/none", failing)))
        with self.fails(kvnode.NotFoundError, "KV-COL-003"):
            self.kv.transaction(lambda tx: (self.move(tx), tx.collection(self.name).put("claim", 1, lease=12345)))
        with self.assertRaises(ZeroDivisionError):
            self.kv.transaction(lambda tx: 1 / self.move(tx))
        self.assertEqual((self.state(), list(self.items.ls())), ((-1, 1), ["n"]))

    def test_a_result_or_exception_from_inconsistent_parts_does_not_reach_the_caller(self):
        for fails in (False, True):
            totals = []

            def total(tx, totals=totals, fails=fails):
                plain = tx.get(self.key, 0)
                if not totals:
                    self.other.transaction(self.move)
                totals.append(plain + tx.collection(self.name).get("n", 0))
                if fails:
                    raise ValueError(totals[-1])

            with self.assertRaisesRegex(ValueError, "^0$") if fails else contextlib.nullcontext():
                self.kv.transaction(total)
            self.assertEqual(totals, [1, 0])

    def test_a_snapshot_of_a_retry_is_checked_again_if_the_function_then_reads_a_collection(self):
        totals = []

        def total(tx):
            plain = tx.get(self.key, 0) + tx.get(self.key + "/zero", 0)
            if len(totals) < 2:
                self.other.transaction(self.move)
            totals.append(plain + tx.collection(self.name).get("n", 0) if totals else None)
            return totals[-1]

        self.assertEqual((self.kv.transaction(total), totals), (0, [None, 1, 0]))

    def test_a_lost_lock_denies_every_kind_of_transaction_at_once(self):
        bodies = [self.move, lambda tx: tx.put(self.key, 5), lambda tx: tx.get(self.key), lambda tx: None]
        bodies.append(lambda tx: tx.collection(self.name).get("n"))
        lock = self.items.lock("leader", ttl=600)
        for body in bodies:
            self.kv.transaction(body, holding=lock)
        self.assertEqual(self.kv.commit([Operation.incr(self.key)], holding=lock), [6])
        self.other.collection(self.name).delete(lock.key)
        for body in (mock.Mock(side_effect=each) for each in bodies):
            with self.fails(kvnode.ConflictError, "KV-CON-002"):
                self.kv.transaction(body, holding=lock)
            self.assertEqual(body.call_count, 1)
        for keys in (self.kv, self.items):
            with self.fails(kvnode.ConflictError, "KV-CON-002"):
                keys.commit([Operation.incr(self.key)], holding=lock)
        self.assertEqual(self.state(), (6, 1))

    def test_a_lost_lease_denies_a_transaction_however_it_is_named(self):
        lease, lock = self.other.collection(self.name).lease(600), self.items.lock("leader", ttl=600)
        forms = [lease, lease.id, self.items.lease_by_id(lease.id), [lock, lease], (lease.id, lock)]
        for holding in forms:
            self.kv.transaction(self.move, holding=holding)
        lease.revoke()
        for holding in forms:
            body = mock.Mock(side_effect=self.move)
            with self.fails(kvnode.NotFoundError, "KV-COL-003"):
                self.kv.transaction(body, holding=holding)
            with self.fails(kvnode.NotFoundError, "KV-COL-003"):
                self.items.transaction(lambda tx: tx.get("n"), holding=holding)
            self.assertEqual(body.call_count, 1)
        with self.fails(kvnode.NotFoundError, "KV-COL-003"):
            self.kv.transaction(lambda tx: tx.put(self.key, 0), holding=lease)
        self.assertEqual(self.state(), (-5, 5))

    def test_a_second_collection_is_refused_with_what_to_write_instead(self):
        lock, own, lease = self.kv.lock(self.name), self.items.lock("own"), self.kv.collection("locks").lease()
        take_lock = f"kv.collection({self.name!r}).lock({self.name!r})"
        grant = f"kv.collection({self.name!r}).lease()"

        def write(tx):
            tx.put(self.key, 1)
            tx.collection(self.name).put("n", 1)

        cases = [
            (self.kv, lambda tx: (write(tx), tx.collection("second")), None, f"tx.collection({self.name!r})"),
            (self.kv, write, lock, take_lock),
            (self.kv, write, [own, lock], take_lock),
            (self.kv, write, lease, grant),
            (self.kv, lambda tx: tx.put(self.key, 1), lease.id, "lease_by_id"),
            (self.items, lambda tx: tx.put("n", 1), lock, take_lock),
            (self.items, lambda tx: tx.put("n", 1, lease=lease), None, grant),
        ]
        for keys, body, holding, fix in cases:
            with self.calls(self.kv) as sent, self.fails(kvnode.RejectedError, "KV-REQ-001") as caught:
                keys.transaction(body, holding=holding)
            self.assertIn(fix, caught.exception.fix)
            self.assertEqual([method for method, _ in sent if method.startswith("transactions/")], [])
        self.assertRaises(ValueError, self.items.transaction, write, holding=lock)
        self.assertEqual(self.state(), (None, None))

    def test_what_is_no_lock_or_lease_is_refused(self):
        for wrong in ("leader", [None], 1.5):
            self.assertRaises(TypeError, self.kv.transaction, self.move, holding=wrong)
        for wrong in (0, True):
            self.assertRaises(ValueError, self.kv.transaction, self.move, holding=wrong)
            self.assertRaises(ValueError, self.items.put, "n", 1, lease=wrong)
        self.assertRaises(TypeError, self.items.lease_by_id, None)
        self.assertRaises(ValueError, self.kv.commit, [Operation.put(self.key, 1, lease=7)])
        with self.fails(kvnode.RejectedError, "KV-REQ-001"):
            self.kv.transaction(lambda tx: tx.collection(""))
        self.assertRaises(RuntimeError, self.kv.transaction(lambda tx: tx.collection(self.name)).put, "n", 1)
        self.assertEqual(self.state(), (None, None))

    def test_the_collection_gets_one_revision_and_the_commit_one_call(self):
        def body(tx):
            self.move(tx)
            tx.collection(self.name).put("expiring", 1, ttl=600)

        with self.calls(self.kv) as sent:
            self.kv.transaction(body)
        self.assertEqual([method for method, _ in sent].count(COMMIT), 1)
        self.assertEqual(len({entry.version for entry in self.items.find()}), 1)
        self.assertEqual(len(shared_ring().leases(self.name)), 1)
