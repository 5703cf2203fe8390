"""The runtime of the blocking client, and the way to call its coroutines.

A signal handler or gevent can raise an exception at almost any point. That must not leave a lease that is still renewed,
or a lock that a background thread needs.
"""

import contextvars
import functools
import operator
import select
import socket
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import TYPE_CHECKING, Concatenate, ParamSpec, Protocol, TypeVar, cast

from .._runtime import Work
from .._single_use import Misuse
from ..errors import Error

T = TypeVar("T")
A = TypeVar("A")
P = ParamSpec("P")

# Inside `run_opening`: how to release what it has acquired so far.
_releases: contextvars.ContextVar[list[Callable[[], Work[None]]]] = contextvars.ContextVar("kvnode_releases")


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


def run_opening(wrap: Callable[[A], T], opening: Awaitable[A]) -> T:
    """Opens a lease, lock or snapshot. If the caller will not get it, it is released."""
    releases: list[Callable[[], Work[None]]] = []
    context = contextvars.copy_context()
    context.run(_releases.set, releases)
    try:
        return wrap(context.run(run, opening))
    except BaseException:
        for release in releases:
            run(release())
        raise


class _Resource(Protocol):
    def _abandon(self) -> None: ...


R = TypeVar("R", bound=_Resource)


def abandons_if_interrupted(method: Callable[Concatenate[R, P], T]) -> Callable[Concatenate[R, P], T]:
    """For the methods after whose failure the program would not end the resource any more."""

    def guarded(self: R, /, *args: P.args, **kwargs: P.kwargs) -> T:
        try:
            return method(self, *args, **kwargs)
        except (Error, Misuse):
            raise
        except BaseException:
            self._abandon()
            raise

    functools.update_wrapper(guarded, method)
    return guarded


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
        self._lock = threading.RLock()
        self._inner = threading.Condition(self._lock)

    if TYPE_CHECKING:

        def __enter__(self) -> object: ...

        def __exit__(self, *_: object) -> None: ...

    else:
        # A `with` block calls the lock directly. In a method written in Python, a signal could skip the release.
        __enter__ = property(operator.attrgetter("_lock.__enter__"))
        __exit__ = property(operator.attrgetter("_lock.__exit__"))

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


class Threads:
    """Implements `Runtime` by blocking."""

    def condition(self) -> _Condition:
        return _Condition()

    def mutex(self) -> _Mutex:
        return _Mutex()

    def slots(self, count: int) -> None:
        """The number of the program's threads already limits its calls."""

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)  # noqa: ASYNC251 - this runtime blocks

    async def wait_ready(self, sock: socket.socket, to_write: bool, timeout_s: float) -> bool:
        # Windows lacks poll, and elsewhere select fails for descriptors above 1023.
        if not hasattr(select, "poll"):
            # Windows reports a failed connection only as an exceptional condition.
            readers, writers = ([], [sock]) if to_write else ([sock], [])
            return any(select.select(readers, writers, writers, max(timeout_s, 0)))
        poll = select.poll()
        poll.register(sock, select.POLLOUT if to_write else select.POLLIN)
        return bool(poll.poll(timeout_s * 1000 if timeout_s > 0 else 0))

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
        acquired = await work
        _releases.get([]).append(lambda: release(acquired))
        return acquired

    async def settle(self) -> None:
        pass

    async def stop(self) -> None:
        pass
