"""What only `kvnode.aio` has: cancellation, and many tasks in one thread."""

import asyncio
import contextlib
import functools
import inspect
import itertools
import os
import threading
import time
import types
import unittest
from collections.abc import Callable, Coroutine, Generator
from typing import Any
from unittest import mock

import kvnode
from kvnode import _attempt, aio
from kvnode._nodes import CONNECTIONS_MAX
from support import TIMEOUT_S, Case, Proxy, shared_ring, slow


@types.coroutine
def cancelled_at(step: int, manner: str, work: Coroutine[Any, Any, None]) -> Generator[Any, None, None]:
    """Runs work, and cancels its task at one suspension: "early", "late" when its result is ready, or "repeatedly"."""
    task, cancellation, was_cancelled = asyncio.current_task(), None, False
    for number in itertools.count():
        try:
            awaited = work.send(None) if cancellation is None else work.throw(cancellation)
        except StopIteration:
            assert not was_cancelled, "the cancellation was swallowed"
            return
        if number == step or (number > step and manner == "repeatedly"):
            if manner == "late" and awaited is not None:
                awaited.add_done_callback(lambda _: task.cancel())
            else:
                task.cancel()
        try:
            cancellation = yield awaited
        except asyncio.CancelledError as error:
            cancellation, was_cancelled = error, True


def background() -> set[asyncio.Task[Any]]:
    return {task for task in asyncio.all_tasks() if task.get_name().startswith("kvnode-")}


def descriptors() -> int:
    return len(os.listdir("/proc/self/fd"))


async def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        assert time.monotonic() < deadline, background()
        await asyncio.sleep(0.005)


class AsyncCase(Case, unittest.IsolatedAsyncioTestCase):
    """A test after which no task, socket or unhandled error is left."""

    async def asyncSetUp(self) -> None:
        self.ring, self.unhandled = shared_ring(), []
        loop = asyncio.get_running_loop()
        loop.set_debug(False)
        loop.set_exception_handler(lambda _, context: self.unhandled.append(context))
        self.addAsyncCleanup(self.check_nothing_is_left, descriptors())
        self.kv = self.connect(self.ring.endpoints[0])
        self.keys = self.kv.collection(self.name)

    def connect(self, endpoints: str | list[str], timeout: float = TIMEOUT_S, **settings: Any) -> aio.Client:
        client = aio.Client(endpoints, timeout=timeout, **settings)
        self.addAsyncCleanup(client.close)
        return client

    async def check_nothing_is_left(self, descriptors_before: int) -> None:
        self.assertEqual((background(), self.unhandled), (set(), []))
        await eventually(lambda: descriptors() <= descriptors_before)


class Cancellation(AsyncCase):
    async def cancel_everywhere(self, work: Callable[[], Any], leases: int = 0) -> None:
        for manner in ("early", "late", "repeatedly"):
            for step in itertools.count():

                async def run(step: int = step, manner: str = manner) -> None:
                    await cancelled_at(step, manner, work())

                task = asyncio.create_task(run())
                await asyncio.wait([task])
                await eventually(lambda: not background())
                # A cancelled write may still be applied at any moment, with its lease. So the keys are read last.
                granted = self.ring.leases(self.name)
                used = {entry.lease async for entry in self.keys.find("expiring/")}
                left = [each for each in granted if int(each["lease"]) not in used]
                self.assertEqual(len(left), leases, (manner, step))
                if not task.cancelled():
                    task.result()
                    break
            self.assertGreater(step, 1)

    async def test_a_lock_is_released(self) -> None:
        async def work() -> None:
            async with self.keys.lock("job", ttl=600, timeout=0) as lock:
                await self.keys.transaction(lambda tx: tx.get("key"), holding=lock)

        await self.cancel_everywhere(work)

    @slow
    async def test_a_waiter_leaves_the_queue(self) -> None:
        async def work() -> None:
            with contextlib.suppress(kvnode.LockTimeoutError):
                await self.keys.lock("job", ttl=600, timeout=0.1)

        with self.client(self.ring.endpoints[0]).collection(self.name).lock("job") as lock:
            await self.cancel_everywhere(work, leases=1)
            self.assertEqual([key async for key in self.keys.ls()], [lock.key])

    async def test_a_lease_is_revoked(self) -> None:
        async def work() -> None:
            async with self.keys.lease(600) as lease:
                await self.keys.put("member", 1, lease=lease)

        await self.cancel_everywhere(work)

    async def test_a_put_with_a_ttl_leaves_no_unused_lease(self) -> None:
        names = map(str, itertools.count())

        async def work() -> None:
            await self.keys.put(f"expiring/{next(names)}", 1, ttl=600)
            await self.keys.commit([kvnode.Operation.put(f"expiring/{next(names)}", 1, ttl=600)])

        await self.cancel_everywhere(work)

    async def test_watches_and_mirrors_end(self) -> None:
        async def work() -> None:
            async with self.keys.mirror(), self.kv.watch(self.name) as watch:
                await watch.poll(0)

        await self.cancel_everywhere(work)

    async def test_a_snapshot_is_released(self) -> None:
        async def work() -> None:
            async with self.kv.snapshot(ttl=600) as snapshot:
                await snapshot.get(self.name)

        transport = self.kv._transport
        with mock.patch.object(transport, "call", wraps=transport.call) as call:
            await self.cancel_everywhere(work)
        methods = [each.args[0] for each in call.call_args_list]
        self.assertEqual(methods.count("snapshots/release"), methods.count("snapshots/open"))

    async def test_an_iterator_continues_without_a_gap(self) -> None:
        first = await self.keys.put("key", 1)
        async with self.keys.watch_from(first + 1) as watch:
            for items in (self.keys.find(), self.keys.history("key"), watch):
                waiting = asyncio.create_task(anext(items))
                await asyncio.sleep(0)
                self.assertTrue(waiting.cancel())
                if items is watch:
                    await self.keys.put("key", 1)
                self.assertEqual((await anext(items)).value, 1)

    @slow
    async def test_a_task_ends_during_an_outage_and_its_lock_is_released_later(self) -> None:
        proxy, held = self.closing(Proxy(self.ring.endpoints[0])), asyncio.Event()
        kv = self.connect(proxy.endpoint)

        async def work() -> None:
            async with kv.collection(self.name).lock("job", ttl=600):
                held.set()
                await asyncio.sleep(TIMEOUT_S)

        task = asyncio.create_task(work())
        await held.wait()
        proxy.refuses = True
        proxy.break_connections()
        task.cancel()
        await asyncio.wait([task])
        self.assertEqual(len(self.ring.leases(self.name)), 1)
        proxy.refuses = False
        await asyncio.gather(kv.close(), kv.close())
        self.assertEqual(self.ring.leases(self.name), [])

    async def test_closing_the_client_covers_what_is_still_being_opened(self) -> None:
        opening = [asyncio.create_task(self.keys.lock("job", ttl=600)) for _ in range(5)]
        await asyncio.sleep(0)
        await self.kv.close()
        await asyncio.gather(*opening, return_exceptions=True)
        self.assertEqual(self.ring.leases(self.name), [])


class Tasks(AsyncCase):
    async def test_many_calls_share_few_connections_and_need_no_thread(self) -> None:
        before, threads = descriptors(), set(threading.enumerate())
        async with self.keys.lock("job", ttl=600), self.keys.mirror():
            calls = [asyncio.create_task(self.keys.incr("n")) for _ in range(300)]
            await asyncio.sleep(0)
            self.assertLess(descriptors() - before, 70)
            for waiting in calls[100:200]:
                waiting.cancel()
            self.assertEqual(sorted(await asyncio.gather(*calls[:100], *calls[200:])), list(range(1, 201)))
            self.assertLessEqual(set(threading.enumerate()), threads)

    @slow
    async def test_calls_that_wait_for_their_turn_leave_a_silent_node(self) -> None:
        proxy = self.closing(Proxy(self.ring.endpoints[0]))
        kv = self.connect([proxy.endpoint, self.ring.endpoints[1]], timeout=300, combine_calls=False)
        await asyncio.gather(*(kv.get(self.name) for _ in range(64)))
        proxy.is_silent = True
        stuck = asyncio.gather(*(kv.incr("stuck") for _ in range(64)), return_exceptions=True)
        await asyncio.sleep(0)
        self.assertEqual(await asyncio.wait_for(kv.incr(self.name), TIMEOUT_S), 1)
        proxy.break_connections()
        await stuck

    async def test_threads_with_a_loop_each_share_a_client(self) -> None:
        async def view(calls: int) -> list[int]:
            items = [self.keys.incr("n") for _ in range(calls)]
            return await asyncio.gather(*(self.kv.incr(self.name) for _ in range(calls)), *items)

        def serve() -> list[int]:
            return [count for calls in (1, 2, CONNECTIONS_MAX + 6, 1, 6) for count in asyncio.run(view(calls))]

        counts = await asyncio.wait_for(asyncio.gather(*(asyncio.to_thread(serve) for _ in range(4))), TIMEOUT_S)
        self.assertEqual(sorted(itertools.chain(*counts)), sorted([*range(1, 321)] * 2))

    async def test_a_retry_and_a_commit_wait_for_no_connection_behind_other_calls(self) -> None:
        """The node seems to delay all calls of the other transactions, as it does during this one's turn."""
        exchange, turn_has_ended, delayed = _attempt.Attempt.exchange, asyncio.Event(), []

        async def delaying(attempt: Any, method: str, body: bytes, *options: Any) -> Any:
            if asyncio.current_task() in waiting:
                delayed.append(method)
                await turn_has_ended.wait()
            return await exchange(attempt, method, body, *options)

        async def other(keys: Any, stage: str) -> None:
            async def body(tx: aio.Transaction) -> None:
                if stage == "read" or tx._turn.conflicts:
                    waiting.add(asyncio.current_task())
                await tx.get(self.name + "/other")
                tx.put(self.name + "/unread", 1)
                if stage == "commit":
                    waiting.add(asyncio.current_task())
                elif stage == "retry" and not tx._turn.conflicts:
                    raise kvnode.ConflictError("KV-TX-001", "conflict", "cause", "fix")

            await keys.transaction(body)

        async def crowd(keys: Any, stage: str) -> None:
            before = len(delayed)
            others.extend(asyncio.create_task(other(keys, stage)) for _ in range(CONNECTIONS_MAX))
            await eventually(lambda: len(delayed) == before + CONNECTIONS_MAX)

        async def holder(tx: aio.Transaction, keys: Any, is_retry: bool) -> None:
            count = await tx.get(self.name, 0)
            if is_retry and not tx._turn.conflicts:
                await keys.incr(self.name)
            else:
                for stage in ("retry", "commit", "read") if is_retry else ("retry", "read"):
                    await crowd(keys, stage)
                if is_retry:
                    await tx.get(self.name + "/second")
            tx.put(self.name, count + 1)

        kv = self.connect(self.ring.endpoints[0], route_to_leader=False)
        for keys, is_retry in itertools.product((kv, kv.collection(self.name)), (False, True)):
            waiting: set[Any] = set()
            others: list[asyncio.Task[None]] = []
            with mock.patch.object(_attempt.Attempt, "exchange", delaying):
                await keys.transaction(functools.partial(holder, keys=keys, is_retry=is_retry))
                for task in others:
                    task.cancel()
                await asyncio.wait(others)
        self.assertEqual([await kv.get(self.name), await self.keys.get(self.name)], [3, 3])

    async def test_concurrent_reads_of_a_transaction_are_all_validated(self) -> None:
        names = [self.name + suffix for suffix in "abc"]
        for keys, changed in itertools.product((self.kv, self.keys), names):
            seen: list[int] = []

            async def body(tx: aio.Transaction, keys: Any = keys, changed: str = changed, seen: Any = seen) -> None:
                seen.append(sum(await asyncio.gather(*(tx.get(name, 0) for name in names))))
                if len(seen) == 1:
                    await keys.incr(changed)
                tx.put(self.name, seen[-1])

            await keys.transaction(body)
            self.assertEqual(await keys.get(self.name), seen[0] + 1)

    async def test_the_writes_of_a_transaction_may_be_awaited(self) -> None:
        old = f"{self.name}/old"

        async def move(tx: aio.Transaction) -> None:
            await tx.put(self.name, await tx.get(old))
            await tx.delete(old)
            await tx.patch(self.name, {"n": 2})

        for keys in (self.keys, self.kv):
            await keys.put(old, {"n": 1})
            await keys.transaction(move)
            self.assertEqual([await keys.get(self.name), await keys.get(old)], [{"n": 2}, None])

    async def test_both_parts_of_a_transaction_may_read_at_the_same_time(self) -> None:
        async def swap(tx: aio.PlainTransaction) -> None:
            items = tx.collection(self.name)
            plain, item = await asyncio.gather(tx.get(self.name), items.get("key"))
            tx.put(self.name, item)
            items.put("key", plain, lease=lock.lease.id)

        await asyncio.gather(self.kv.put(self.name, 1), self.keys.put("key", 2))
        async with self.keys.lock("leader") as lock:
            await self.kv.transaction(swap, holding=lock)
            self.assertEqual([await self.kv.get(self.name), await self.keys.get("key")], [2, 1])

    async def test_a_plain_function_and_a_second_block_are_refused(self) -> None:
        with self.assertRaisesRegex(TypeError, "async function"):
            await self.kv.transaction(lambda tx: tx.put(self.name, 1))
        lock = self.keys.lock("job")
        async with lock:
            self.assertIsNone(await self.kv.get(self.name))
        with self.assertRaisesRegex(RuntimeError, "already been used"):
            async with lock:
                self.fail("the block ran")

    async def test_a_watch_and_a_mirror_end_when_nothing_refers_to_them(self) -> None:
        opened = [await self.keys.watch(), await self.keys.mirror()]
        self.assertEqual(len(background()), 2)
        opened.clear()
        await eventually(lambda: not background())

    def test_both_clients_have_the_same_methods_and_arguments(self) -> None:
        def methods(kind: type) -> dict[str, object]:
            return {
                name: [(each.name, each.kind, each.default) for each in inspect.signature(method).parameters.values()]
                for name, method in inspect.getmembers(kind, inspect.isfunction)
                if not name.startswith("_")
            }

        for name in set(aio.__all__) - {"Opening"}:
            self.assertEqual(methods(getattr(aio, name)), methods(getattr(kvnode, name)), name)
        *shared, own = inspect.signature(aio.Client).parameters.values()
        self.assertEqual((shared, own.name), ([*inspect.signature(kvnode.Client).parameters.values()], "combine_calls"))
