"""The runtime of the blocking client, and the way to call its coroutines."""

import selectors
import socket
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import TypeVar, cast

from .._runtime import Work

T = TypeVar("T")
A = TypeVar("A")


class _Stopped(Exception):
    """Carries a program's StopIteration through coroutines, which would turn it into a RuntimeError."""


def call_back(function: Callable[[A], T], argument: A) -> T:
    """Calls a function of the program from inside `run`."""
    try:
        return function(argument)
    except StopIteration as stop:
        raise _Stopped(stop) from None


def run(work: Awaitable[T]) -> T:
    """Runs a coroutine that waits only through `Threads`."""
    try:
        next(work.__await__())
    except StopIteration as done:
        return cast(T, done.value)
    except _Stopped as stopped:
        raise stopped.args[0] from None
    raise AssertionError("a coroutine of the blocking client has suspended")


def run_next(items: AsyncIterator[T]) -> T:
    try:
        return run(anext(items))
    except StopAsyncIteration:
        raise StopIteration from None


def iterate(items: AsyncIterator[T]) -> Iterator[T]:
    while True:
        try:
            item = run_next(items)
        except StopIteration:
            return
        yield item


class _Condition:
    def __init__(self) -> None:
        self._inner = threading.Condition()

    def __enter__(self) -> None:
        self._inner.acquire()

    def __exit__(self, *_: object) -> None:
        self._inner.release()

    def notify_all(self) -> None:
        self._inner.notify_all()

    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None = None) -> bool:
        return bool(self._inner.wait_for(predicate, timeout_s))


class _Mutex:
    def __init__(self) -> None:
        # It is reentrant, because an exception from a signal handler can skip a release.
        self._inner = threading.RLock()

    async def __aenter__(self) -> None:
        self._inner.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._inner.release()


class _Unlimited:
    """The number of the program's threads already limits its calls."""

    async def take(self, timeout_s: float) -> bool:
        return True

    def give_back(self) -> None:
        pass

    def dismiss_waiters(self) -> None:
        pass


class Threads:
    """Implements `Runtime` by blocking. A thread cannot be cancelled, so no work needs protection from that."""

    def condition(self) -> _Condition:
        return _Condition()

    def mutex(self) -> _Mutex:
        return _Mutex()

    def slots(self, count: int) -> _Unlimited:
        return _Unlimited()

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - this runtime blocks

    async def wait_ready(self, sock: socket.socket, to_write: bool, timeout_s: float) -> bool:
        # Windows lacks poll, and elsewhere select fails for descriptors above 1023.
        with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
            selector.register(sock.fileno(), selectors.EVENT_WRITE if to_write else selectors.EVENT_READ)
            return bool(selector.select(timeout_s))

    async def offload(self, function: Callable[[], T]) -> T:
        return function()

    def spawn(self, work: Callable[[], Work[None]], name: str) -> Callable[[], None]:
        threading.Thread(target=lambda: run(work()), name=name, daemon=True).start()
        return lambda: None

    async def finish(self, work: Work[T]) -> T:
        return await work

    async def clean_up(self, work: Work[None], after: BaseException | None) -> None:
        await work

    async def acquire(self, work: Work[T], release: Callable[[T], Work[None]]) -> T:
        return await work

    async def settle(self) -> None:
        pass

    async def stop(self) -> None:
        pass
