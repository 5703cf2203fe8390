"""Exceptions from signal handlers, and forks."""

import asyncio
import contextlib
import gc
import itertools
import multiprocessing
import sys
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import kvnode
import kvnode.aio
from support import TIMEOUT_S, Case, shared_ring, take, until

# The code that owns leases, threads and their locks. An interruption anywhere else reaches it as a failed call.
OWNERS = ("_lease", "_lock", "_mirror", "_runtime", "_single_use", "_watch", "generated", "threads", "wrapping")


class Interrupted(BaseException):
    pass


def interrupt_each_point(work, is_point, error=Interrupted):
    """Runs `work` once for each point, with an exception there. Python runs handlers at such starts and ends of calls."""
    for target in itertools.count():
        points, has_fired = itertools.count(), False

        def handler(frame, event, _, points=points, target=target):
            nonlocal has_fired
            if event in ("call", "c_return") and is_point(frame, event) and next(points) == target:
                has_fired = True
                raise error

        # A coroutine that was created just before the interruption is never awaited.
        with warnings.catch_warnings(), contextlib.suppress(error):
            warnings.simplefilter("ignore", RuntimeWarning)
            # Python would ignore an exception in the finalizer of earlier garbage.
            gc.disable()
            sys.setprofile(handler)
            try:
                work(target)
            finally:
                sys.setprofile(None)
                gc.enable()
            assert not has_fired, "the exception was swallowed"
            return target


def in_owner(frame, event):
    # No code can protect the first instruction of `__enter__` and `__exit__`.
    is_unprotected = event == "call" and frame.f_code.co_name == "guarded"
    is_io = frame.f_code.co_name == "wait_ready"
    is_own = frame.f_globals.get("__name__", "").startswith("kvnode.")
    return is_own and Path(frame.f_code.co_filename).stem in OWNERS and not (is_unprotected or is_io)


class Signals(Case):
    def setUp(self):
        self.kv = self.client(shared_ring().endpoints[0], timeout=TIMEOUT_S)
        self.keys = self.kv.collection(self.name)

    def test_an_interrupted_lock_or_lease_leaves_no_key(self):
        def lock(number):
            with self.keys.lock(f"job{number}", ttl=3600):
                pass

        def release(number):
            self.keys.lock(f"other{number}", ttl=3600).release()

        def lease(number):
            with self.keys.lease(3600) as granted:
                self.keys.put(f"member{number}", 1, lease=granted)

        for work in (lock, release, lease):
            self.assertGreater(interrupt_each_point(work, in_owner), 20)
            self.assertEqual(list(self.keys.ls()), [], work.__name__)

    def test_an_interrupted_read_does_not_stop_a_mirror(self):
        with self.keys.mirror() as mirror, ThreadPoolExecutor(1) as pool:
            self.assertGreater(interrupt_each_point(lambda _: len(mirror), in_owner), 2)
            self.keys.put("key", 1)
            # Waiting in this thread would release a lock that it has kept.
            seen = pool.submit(mirror.wait_for, lambda now: "key" in now, TIMEOUT_S)
            self.assertTrue(seen.result(TIMEOUT_S))

    def test_an_interrupted_opening_leaves_no_reader(self):
        before = set(threading.enumerate())
        opened = []
        interrupt_each_point(lambda _: opened.append(self.keys.watch()), in_owner)
        interrupt_each_point(lambda _: opened.append(self.keys.mirror()), in_owner)
        self.assertEqual(len(opened), 2)
        opened.clear()
        until(lambda: gc.collect() >= 0 and set(threading.enumerate()) <= before)

    def test_a_timeout_error_of_a_handler_is_passed_on_and_repeats_no_write(self):
        def in_socket(frame, _event):
            return frame.f_globals["__name__"] == "kvnode._socket" and frame.f_code.co_name in ("send", "receive")

        self.kv.put(self.name, 0)
        runs = interrupt_each_point(lambda n: self.kv.incr(f"{self.name}/{n}"), in_socket, TimeoutError)
        self.assertGreater(runs, 4)
        self.assertEqual({entry.value for entry in self.kv.find(f"{self.name}/")}, {1})


class Forks(Case):
    def in_child(self, check):
        child = multiprocessing.get_context("fork").Process(target=check, daemon=True)
        child.start()
        child.join(TIMEOUT_S)
        self.assertEqual(child.exitcode, 0)

    def refuses(self, *call):
        self.assertRaisesRegex(RuntimeError, "parent process", *call)

    def test_a_child_is_told_that_what_its_parent_follows_is_not_current(self):
        kv = self.client()
        keys = kv.collection(self.name)
        keys.put("mode", "old")
        mirror, watch, lock = keys.mirror(), keys.watch("mode"), kv.lock(self.name, ttl=600)

        def check():
            self.assertEqual((mirror.is_current, watch.is_current, lock.is_lost), (False, False, True))
            self.assertTrue(lock.wait_lost())
            for read in (mirror.snapshot, mirror.__len__, lambda: mirror.get("mode"), lambda: mirror.wait_for(bool)):
                self.refuses(read)
            self.refuses(next, watch)
            with keys.mirror() as own:
                keys.put("mode", "new")
                self.assertTrue(own.wait_for(lambda now: now["mode"] == "new", TIMEOUT_S))
            lock.__exit__(None, None, None)
            kv.close()

        self.in_child(check)
        self.assertEqual(take(watch, 1), [("mode", "new")])
        self.assertTrue(mirror.wait_for(lambda now: now["mode"] == "new", TIMEOUT_S))
        self.assertIsNotNone(kv.collection("locks").entry(lock.key))

    def test_the_same_holds_for_asyncio(self):
        async def parent():
            async with kvnode.aio.Client(shared_ring().endpoints) as kv:
                keys = kv.collection(self.name)
                async with keys.mirror() as mirror, keys.watch() as watch, keys.lease(600) as lease:

                    def check():
                        self.assertEqual((mirror.is_current, watch.is_current, lease.is_lost), (False, False, True))
                        self.refuses(len, mirror)
                        self.refuses(asyncio.run, watch.poll())

                    self.in_child(check)

        asyncio.run(parent())
