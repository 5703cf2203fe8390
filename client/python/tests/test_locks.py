"""Leases and locks."""

import multiprocessing
import time
from concurrent.futures import ThreadPoolExecutor

import kvnode
from support import TIMEOUT_S, Case, shared_ring, slow, until


class Locks(Case):
    def setUp(self):
        self.kv = self.client()
        self.keys = self.kv.collection(self.name)

    @slow
    def test_a_lease_outlives_its_ttl_and_takes_its_keys_along(self):
        with self.keys.lease(ttl=3) as lease:
            self.keys.put("member", "here", lease=lease)
            self.assertFalse(lease.wait_lost(7))
            self.assertEqual(self.keys.entry("member").lease, lease.id)
        self.assertIsNone(self.keys.entry("member"))
        with self.fails(kvnode.NotFoundError, "KV-COL-003"):
            self.keys.put("member", "late", lease=lease)

    def test_holders_exclude_each_other_and_their_tokens_rise(self):
        steps = []

        def work(_):
            with self.keys.lock("job", timeout=TIMEOUT_S) as lock:
                steps.append(lock.token)
                time.sleep(0.02)
                steps.append(lock.token)

        with ThreadPoolExecutor(4) as pool:
            list(pool.map(work, range(8)))
        self.assertEqual((steps, len(set(steps))), (sorted(steps), 8))
        self.assertEqual(list(self.keys.ls()), [])

    def test_a_waiter_that_times_out_leaves_the_queue(self):
        with self.keys.lock("job", timeout=0) as lock:
            for timeout in (0, 0.3):
                with self.fails(kvnode.LockTimeoutError, "KV-CON-004"):
                    self.keys.lock("job", timeout=timeout)
            self.assertEqual(list(self.keys.ls()), [lock.key])
            lock.release()

    def test_a_lost_lock_is_noticed_and_fences_transactions(self):
        with self.fails(kvnode.LockLostError, "KV-COL-006"), self.keys.lock("job", ttl=600) as lock:
            self.keys.transaction(lambda tx: tx.put("result", 1), holding=lock)
            self.keys.delete(lock.key)
            with self.fails(kvnode.ConflictError, "KV-CON-002"):
                self.keys.transaction(lambda tx: tx.put("result", 2), holding=lock)
            self.assertTrue(lock.wait_lost(TIMEOUT_S))
        self.assertEqual(self.keys.get("result"), 1)

    def test_it_shares_its_queue_with_the_command_line(self):
        with ThreadPoolExecutor(1) as pool:
            with self.kv.lock(self.name, holder="python") as lock:
                self.assertIn("python", shared_ring().output("locks"))
                other = pool.submit(shared_ring().output, "lock", self.name, "--", "sh", "-c", "echo $LOCK_TOKEN")
                until(lambda: len(list(self.kv.collection("locks").ls(self.name))) == 2)
                self.assertFalse(other.done())
            self.assertGreater(int(other.result()), lock.token)

    def test_closing_the_client_releases_its_locks(self):
        self.keys.lock("job", ttl=600)
        self.kv.close()
        self.client().collection(self.name).lock("job", timeout=0).release()

    def test_what_ends_with_its_block_refuses_a_second_block(self):
        for resource in (self.keys.lock("job"), self.keys.lease(), self.keys.watch(), self.keys.mirror()):
            with self.subTest(type(resource).__name__):
                with resource:
                    self.assertRaisesRegex(RuntimeError, "already been used", resource.__enter__)
                self.assertRaisesRegex(RuntimeError, "already been used", resource.__enter__)

    def test_no_block_begins_without_its_lock(self):
        released = self.keys.lock("job")
        released.release()
        self.assertRaises(RuntimeError, released.__enter__)

        lock = self.keys.lock("job", ttl=600)
        self.keys.delete(lock.key)
        self.assertTrue(lock.wait_lost(TIMEOUT_S))
        with self.fails(kvnode.LockLostError, "KV-COL-006"), lock:
            self.fail("the block ran")

    def test_a_forked_child_cannot_enter_the_lock_of_its_parent(self):
        self.needs_blocking_client()
        lock = self.keys.lock("job", ttl=600)
        child = multiprocessing.get_context("fork").Process(
            target=self.assertRaisesRegex, args=(RuntimeError, "parent process", lock.__enter__), daemon=True
        )
        child.start()
        child.join(TIMEOUT_S)
        self.assertEqual(child.exitcode, 0)

    @slow
    def test_a_lock_that_waits_for_data_says_so(self):
        self.keys.put("orders/1", {})
        with (
            self.assertWarnsRegex(kvnode.UsageWarning, "'orders/1' belongs to no lock"),
            self.fails(kvnode.LockTimeoutError, "KV-CON-004") as caught,
        ):
            self.keys.lock("orders", timeout=2)
        self.assertIn("'locks/orders'", caught.exception.fix)
        with self.keys.lock("locks/orders", timeout=0):
            self.assertRaisesRegex(kvnode.LockTimeoutError, "is held by", self.keys.lock, "locks/orders", timeout=0)
