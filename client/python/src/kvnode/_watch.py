"""A watch. Its feed is read in the background, which stops when nothing refers to the watch any more."""

import time
import weakref
from collections import deque
from collections.abc import AsyncIterator, Callable
from dataclasses import replace
from typing import Any, TypeVar

from ._changes import Changes
from ._feed import Batch, Event, Feed
from ._single_use import Owner, SingleUse

T = TypeVar("T")
W = TypeVar("W", bound="_Iterator[Any]")

# Beyond these, events wait at the node.
BATCHES_AHEAD_MAX = 2


class _Reader:
    """Reads a feed ahead of its watch."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self._changed = feed.transport.runtime.condition()
        self._ahead: deque[Batch] = deque()
        self._error: Exception | None = None
        # Whether the first batch was taken. It has the position at which the watch begins.
        self._is_open = False
        self.is_current = False
        self.owner = Owner("watch")
        self._cancel: Callable[[], None] = lambda: None

    def start(self) -> None:
        self._cancel = self.feed.transport.runtime.spawn(self._run, "kvnode-watch")

    async def _run(self) -> None:
        try:
            await self.feed.run(self._hand_over)
        except Exception as error:  # noqa: BLE001 - the watch raises it
            self._error = error
        finally:
            self.is_current = False
            if self._error is None:
                self.feed.close()
            with self._changed:
                self._changed.notify_all()

    async def _hand_over(self, batch: Batch) -> None:
        self.is_current = batch.is_current
        with self._changed:
            if batch.failure is not None and not self._is_open and not self._ahead:
                raise batch.failure
            if self._ahead and self._is_open:
                if not self._ahead[-1].events:
                    batch = replace(batch, position=batch.position or self._ahead[-1].position)
                    self._ahead.pop()
                elif merged := self.feed.merge(self._ahead[-1], batch):
                    self._ahead[-1] = merged
                    return
            await self._changed.wait_for(lambda: len(self._ahead) < BATCHES_AHEAD_MAX or self.feed.closed.is_set())
            self._ahead.append(batch)
            self._changed.notify_all()

    async def take(self, timeout_s: float | None) -> Batch | None:
        with self._changed:
            await self._changed.wait_for(lambda: self._ahead or self._error or self.feed.closed.is_set(), timeout_s)
            if self.feed.closed.is_set():
                return None
            if self._ahead:
                self._is_open = True
                self._changed.notify_all()
                return self.feed.finish(self._ahead.popleft())
            if self._error is not None:
                raise self._error
            return None

    def close(self) -> None:
        if self.owner.is_this_process:
            self.feed.close()
            self._cancel()
            with self._changed:
                self._changed.notify_all()


class _Iterator(AsyncIterator[T]):
    """Returns the events of a feed."""

    def __init__(self, feed: Feed) -> None:
        self._reader = _Reader(feed)
        self._use = SingleUse("watch")
        weakref.finalize(self, self._reader.close)
        feed.transport.dependents.add(self)
        self._position: str | None = None
        self._start(Batch())

    @classmethod
    async def _open(cls: type[W], feed: Feed) -> W:  # noqa: PYI019 - typing.Self needs Python 3.11
        watch = cls(feed)
        try:
            watch._reader.start()
            watch._start(await watch._reader.take(None) or Batch())
        except BaseException:
            watch._reader.close()
            raise
        return watch

    def _start(self, batch: Batch) -> None:
        self._events: deque[T] = deque(batch.events)
        self._position_after = batch.position
        self._advance()

    def _advance(self) -> None:
        if not self._events:
            self._position = self._position_after or self._position

    @property
    def is_current(self) -> bool:
        """Whether changes are arriving. It is false during the listing, and once an outage has been noticed."""
        return self._reader.is_current and self._reader.owner.is_this_process

    async def poll(self, timeout: float | None = None) -> T | None:
        """Returns the next event or batch, or None after `timeout` seconds or if the watch is closed."""
        self._reader.owner.check()
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self._events:
            batch = await self._reader.take(None if deadline is None else deadline - time.monotonic())
            if batch is None:
                return None
            self._start(batch)
        if self._reader.feed.closed.is_set():
            return None
        event = self._events.popleft()
        self._advance()
        return event

    async def __anext__(self) -> T:
        event = await self.poll()
        if event is None:
            raise StopAsyncIteration
        return event

    async def close(self) -> None:
        """Ends the watch. Any thread or task may call it."""
        self._reader.close()

    async def __aenter__(self: W) -> W:  # noqa: PYI019 - typing.Self needs Python 3.11
        self._use.enter()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class Watch(_Iterator[Event]):
    """An iterator over changes, which resumes at another node and outlasts outages; see `KeySpace.watch`.

    It raises `HistoryGoneError` if changes were missed, and ends when it is closed. It takes one reader at a time.
    """

    @property
    def position(self) -> str | None:
        """A token from which a new watch misses nothing after the events returned so far. It may repeat some.

        It is None until the current values have been returned.
        """
        return self._position


class ChangeWatch(_Iterator[Changes]):
    """An iterator over batches of changes, which resumes at another node and outlasts outages.

    It ends when it is closed. It takes one reader at a time. See `Client.watch_changes`.
    """
