"""The runtime of `kvnode.aio`. It avoids `asyncio.wait_for`, which can swallow a cancellation before Python 3.12."""

import asyncio
import contextlib
import functools
import math
import socket
import time
from collections import OrderedDict
from collections.abc import Callable
from typing import Any, TypeVar

from ._runtime import Lane, Work

T = TypeVar("T")

# How long a cancelled task waits for its clean-up, which then goes on in the background.
CLEAN_UP_WAIT_S = 1.0


def _resolve(future: asyncio.Future[bool], result: bool) -> None:
    if not future.done():
        future.set_result(result)


async def _wait(future: asyncio.Future[bool], timeout_s: float) -> bool:
    """Returns the future's result, which becomes false after the timeout."""
    if timeout_s == math.inf:
        return await future
    loop = future.get_loop()
    # If the program has blocked the loop, what has arrived meanwhile takes precedence over the timeout.
    timer = loop.call_later(timeout_s, loop.call_soon, _resolve, future, False)
    try:
        return await future
    finally:
        timer.cancel()


def _call_in(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *args: object) -> None:
    """The garbage collector may close a watch from any thread, even after its loop was closed."""
    with contextlib.suppress(RuntimeError):
        if asyncio.get_running_loop() is loop:
            function(*args)
            return
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function, *args)


class _Condition:
    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[bool], None] = {}

    def __enter__(self) -> None:
        """Tasks need no lock between two awaits."""

    def __exit__(self, *_: object) -> None:
        pass

    def notify_all(self) -> None:
        for waiter in list(self._waiters):
            _call_in(waiter.get_loop(), _resolve, waiter, True)

    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None = None) -> bool:
        deadline = math.inf if timeout_s is None else time.monotonic() + timeout_s
        while not predicate():
            # It suspends even with a timeout of 0, so that a loop that polls does not starve the other tasks.
            waiter = asyncio.get_running_loop().create_future()
            self._waiters[waiter] = None
            try:
                await _wait(waiter, deadline - time.monotonic())
            finally:
                del self._waiters[waiter]
            if time.monotonic() >= deadline:
                return bool(predicate())
        return True


class _Queue:
    """The slots of one lane in one event loop."""

    def __init__(self) -> None:
        self.taken = 0
        self.waiters: OrderedDict[asyncio.Future[bool], None] = OrderedDict()

    def dismiss(self) -> None:
        for waiter in self.waiters:
            _resolve(waiter, False)


class _Slots:
    """Each event loop has its own. A loop cannot wait for another one, which may have stopped."""

    def __init__(self, count: int) -> None:
        self._count = count
        # Only those with a slot that is taken.
        self._queues: dict[tuple[asyncio.AbstractEventLoop, Lane], _Queue] = {}

    async def take(self, lane: Lane, timeout_s: float) -> Callable[[], None] | None:
        loop = asyncio.get_running_loop()
        queue = self._queues.get((loop, lane)) or self._queues.setdefault((loop, lane), _Queue())
        give_back = functools.partial(self._give_back, loop, lane)
        if queue.taken < self._count:
            queue.taken += 1
            return give_back
        waiter = loop.create_future()
        queue.waiters[waiter] = None
        try:
            return give_back if await _wait(waiter, timeout_s) else None
        except asyncio.CancelledError:
            if waiter.done() and not waiter.cancelled() and waiter.result():
                give_back()
            raise
        finally:
            queue.waiters.pop(waiter, None)

    def _give_back(self, loop: asyncio.AbstractEventLoop, lane: Lane) -> None:
        queue = self._queues[loop, lane]
        while queue.waiters:
            waiter, _ = queue.waiters.popitem(last=False)
            if not waiter.done():
                waiter.set_result(True)
                return
        queue.taken -= 1
        if not queue.taken:
            del self._queues[loop, lane]

    def dismiss_waiters(self) -> None:
        for (loop, _), queue in self._queues.copy().items():
            _call_in(loop, queue.dismiss)


def _of_running_loop(tasks: set[asyncio.Task[T]]) -> list[asyncio.Task[T]]:
    """Other threads may change the set meanwhile."""
    return [task for task in tasks.copy() if task.get_loop() is asyncio.get_running_loop()]


class Tasks:
    """Implements `Runtime` in the running event loop. Several threads may each have one."""

    def __init__(self) -> None:
        self._spawned: set[asyncio.Task[None]] = set()
        self._finishing: set[asyncio.Task[Any]] = set()

    def condition(self) -> _Condition:
        return _Condition()

    def mutex(self) -> asyncio.Lock:
        return asyncio.Lock()

    def slots(self, count: int) -> _Slots:
        return _Slots(count)

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def wait_ready(self, sock: socket.socket, to_write: bool, timeout_s: float) -> bool:
        loop, descriptor = asyncio.get_running_loop(), sock.fileno()
        add, remove = (loop.add_writer, loop.remove_writer) if to_write else (loop.add_reader, loop.remove_reader)
        ready = loop.create_future()
        try:
            add(descriptor, _resolve, ready, True)
        except NotImplementedError:
            raise RuntimeError("this event loop cannot watch sockets; use asyncio.SelectorEventLoop") from None
        try:
            return await _wait(ready, timeout_s)
        finally:
            remove(descriptor)

    async def offload(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)

    def spawn(self, work: Callable[[], Work[None]], name: str) -> Callable[[], None]:
        task = asyncio.create_task(work(), name=name)
        self._spawned.add(task)
        task.add_done_callback(self._spawned.discard)
        return lambda: _call_in(task.get_loop(), task.cancel)

    def _detach(self, work: Work[T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work, name="kvnode-finish")
        self._finishing.add(task)
        task.add_done_callback(self._finishing.discard)
        # Otherwise asyncio would log the error that a cancelled caller no longer waits for.
        task.add_done_callback(lambda done: done.cancelled() or done.exception())
        return task

    async def clean_up(self, work: Work[None], after: BaseException | None) -> None:
        if isinstance(after, asyncio.CancelledError):
            await asyncio.wait([self._detach(work)], timeout=CLEAN_UP_WAIT_S)
        else:
            await self.finish(work)

    async def finish(self, work: Work[T]) -> T:
        task = self._detach(work)
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            await asyncio.wait([task], timeout=CLEAN_UP_WAIT_S)
            raise
        return task.result()

    async def acquire(self, work: Work[T], release: Callable[[T], Work[None]]) -> T:
        task = self._detach(work)

        async def undo() -> None:
            await release(await task)

        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as cancellation:
            await self.clean_up(undo(), cancellation)
            raise
        return task.result()

    async def settle(self) -> None:
        # Two tasks that close the client must wait neither for themselves nor for each other.
        self._finishing -= {asyncio.current_task()}
        if finishing := _of_running_loop(self._finishing):
            await asyncio.wait(finishing)

    async def stop(self) -> None:
        while True:
            for task in self._spawned.copy():
                _call_in(task.get_loop(), task.cancel)
            if not (spawned := _of_running_loop(self._spawned)):
                return
            await asyncio.wait(spawned)
