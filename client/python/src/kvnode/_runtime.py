"""All that differs between the blocking client and the one for asyncio: how to wait, and how to work in the background.

The logic of both is written once, as coroutines that wait only through a `Runtime`. `kvnode.aio` exports those classes.
`_blocking` has generated wrappers, and a runtime that blocks its thread, so its coroutines need no event loop.

Invariant: the shared code has no async generator. An event loop would close those of a blocking client in its thread.
"""

import enum
import socket
from collections.abc import Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from typing import Any, Protocol, TypeVar

T = TypeVar("T")
Work = Coroutine[Any, Any, T]


class Condition(Protocol):
    """Like `threading.Condition`. Its `with` block must await nothing but `wait_for`."""

    def __enter__(self) -> object: ...

    def __exit__(self, *_: object) -> None: ...

    def notify_all(self) -> None: ...

    async def wait_for(self, predicate: Callable[[], object], timeout_s: float | None = None) -> bool: ...


class Lane(enum.Enum):
    """Each lane has its own slots, so that no call waits for a connection behind one that is waiting for it."""

    ORDINARY = enum.auto()
    # The commits of first attempts. Their reads grow stale while they wait.
    COMMIT = enum.auto()
    # The first call of a transaction's retry, which the node answers when the retry has its turn at its keys.
    QUEUE = enum.auto()
    # The retry's further calls. The other lanes may be full of calls that wait for the end of its turn.
    TURN = enum.auto()


class Slots(Protocol):
    """Limits the calls that are in progress at one node, because each takes a connection."""

    async def take(self, lane: Lane, timeout_s: float) -> Callable[[], None] | None:
        """Waits for a slot, in the order of arrival. Returns a function that gives it back, or None without a slot."""

    def dismiss_waiters(self) -> None: ...


class Runtime(Protocol):
    """The threads or tasks of one client."""

    def condition(self) -> Condition: ...

    def mutex(self) -> "AbstractAsyncContextManager[None, None]":
        """Returns a lock that may be held across calls."""

    def slots(self, count: int) -> Slots | None: ...

    async def sleep(self, seconds: float) -> None: ...

    async def wait_ready(self, sock: socket.socket, to_write: bool, timeout_s: float) -> bool:
        """Waits until a socket can be read or written. Returns false after the timeout."""

    async def offload(self, function: Callable[[], T]) -> T:
        """Calls a function that may block."""

    def spawn(self, work: Callable[[], Work[None]], name: str) -> Callable[[], None]:
        """Starts background work, and returns a function that cancels it. A thread must end by itself."""

    async def finish(self, work: Work[T]) -> T:
        """Runs work to its end, even if the caller is cancelled. The caller then waits only briefly for it."""

    async def clean_up(self, work: Work[None], after: BaseException | None) -> None:
        """Like `finish`, after an exception that may itself be a cancellation."""

    async def acquire(self, work: Work[T], release: Callable[[T], Work[None]]) -> T:
        """Runs work that creates something in the ring. If the caller is cancelled, its result is released."""

    async def settle(self) -> None:
        """Waits for what `finish` and `acquire` have started."""

    async def stop(self) -> None:
        """Cancels what `spawn` has started."""


class Flag:
    """Like `threading.Event`, but it is never cleared."""

    def __init__(self, runtime: Runtime) -> None:
        self._changed = runtime.condition()
        self._is_set = False

    def is_set(self) -> bool:
        return self._is_set

    def set(self) -> None:
        with self._changed:
            self._is_set = True
            self._changed.notify_all()

    async def wait(self, timeout_s: float) -> bool:
        with self._changed:
            return await self._changed.wait_for(self.is_set, timeout_s)
