"""Watches and mirrors. Each has a thread that reads its feed, and stops when nothing refers to it any more."""

import contextlib
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Generator, ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Any

from ._feed import PAUSE_MAX_S, Batch, Event, Feed
from ._single_use import SingleUse
from ._transport import jittered, log
from .errors import HistoryGoneError

# Beyond these, events wait at the node.
BATCHES_AHEAD_MAX = 2


class _Reader:
    """Reads a feed ahead of its watch."""

    def __init__(self, feed: Feed) -> None:
        self.feed = feed
        self._changed = threading.Condition()
        self._ahead: deque[Batch] = deque()
        self._error: Exception | None = None
        batches = feed.batches()
        self.first = next(batches)
        if self.first.failure is not None:
            raise self.first.failure
        self.is_current = self.first.is_current
        threading.Thread(target=self._run, args=(batches,), name="kvnode-watch", daemon=True).start()

    def _run(self, batches: Generator[Batch, None, None]) -> None:
        try:
            with contextlib.closing(batches):
                for batch in batches:
                    self.is_current = batch.is_current
                    if not self._hand_over(batch):
                        return
        except Exception as error:  # noqa: BLE001 - the watch raises it
            with self._changed:
                self._error = error
                self._changed.notify_all()
        finally:
            self.is_current = False

    def _hand_over(self, batch: Batch) -> bool:
        with self._changed:
            if self._ahead and not self._ahead[-1].events:
                batch = Batch(batch.events, batch.position or self._ahead[-1].position)
                self._ahead.pop()
            self._changed.wait_for(lambda: len(self._ahead) < BATCHES_AHEAD_MAX or self.feed.closed.is_set())
            self._ahead.append(batch)
            self._changed.notify_all()
        return not self.feed.closed.is_set()

    def take(self, timeout_s: float | None) -> Batch | None:
        with self._changed:
            self._changed.wait_for(lambda: self._ahead or self._error or self.feed.closed.is_set(), timeout_s)
            if self.feed.closed.is_set():
                return None
            if self._ahead:
                self._changed.notify_all()
                return self._ahead.popleft()
            if self._error is not None:
                raise self._error
            return None

    def close(self) -> None:
        self.feed.close()
        with self._changed:
            self._changed.notify_all()


class Watch(Iterator[Event]):
    """An iterator over changes, which resumes at another node and outlasts outages; see `KeySpace.watch`.

    It raises `HistoryGoneError` if changes were missed, and ends when it is closed. One thread at a time may read it.
    """

    def __init__(self, feed: Feed) -> None:
        self._reader = _Reader(feed)
        self._use = SingleUse("watch")
        weakref.finalize(self, self._reader.close)
        feed.transport.dependents.add(self)
        self._position: str | None = None
        self._start(self._reader.first)

    def _start(self, batch: Batch) -> None:
        self._events, self._position_after = deque(batch.events), batch.position
        self._advance()

    def _advance(self) -> None:
        if not self._events:
            self._position = self._position_after or self._position

    @property
    def position(self) -> str | None:
        """A token from which a new watch misses nothing after the events returned so far. It may repeat some.

        It is None until the current values have been returned.
        """
        return self._position

    @property
    def is_current(self) -> bool:
        """Whether changes are arriving. It is false during the listing, and once an outage has been noticed."""
        return self._reader.is_current

    def poll(self, timeout: float | None = None) -> Event | None:
        """Returns the next event, or None after `timeout` seconds or if the watch is closed."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while not self._events:
            batch = self._reader.take(None if deadline is None else deadline - time.monotonic())
            if batch is None:
                return None
            self._start(batch)
        if self._reader.feed.closed.is_set():
            return None
        event = self._events.popleft()
        self._advance()
        return event

    def __next__(self) -> Event:
        event = self.poll()
        if event is None:
            raise StopIteration
        return event

    def close(self) -> None:
        """Ends the watch. Any thread may call it."""
        self._reader.close()

    def __enter__(self) -> "Watch":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Copy:
    """The values of a mirror, and the thread that updates them."""

    def __init__(self, new_feed: Callable[[], Feed]) -> None:
        self.changed = threading.Condition()
        self.values: dict[str, Any] = {}
        self.is_current = False
        self.error: Exception | None = None
        self._new_feed = new_feed
        self._closed = threading.Event()
        self.feed = new_feed()
        self._is_listed = False
        batches = self._follow()
        deadline = time.monotonic() + self.feed.transport.timeout_s / 2
        while not self._is_listed:
            failure = next(batches).failure
            if failure is not None and time.monotonic() >= deadline:
                batches.close()
                raise failure
        threading.Thread(target=self._run, args=(batches,), name="kvnode-mirror", daemon=True).start()

    def _follow(self) -> Generator[Batch, None, None]:
        """Applies each batch before it yields it."""
        while not self._closed.is_set():
            # Readers keep the old values until the new listing is complete.
            values: dict[str, Any] = {}
            try:
                with contextlib.closing(self.feed.batches()) as batches:
                    for batch in batches:
                        self._apply(batch, values)
                        yield batch
            except HistoryGoneError as error:
                log.info("a mirror is listing again: %s", error.cause)
                self.is_current = False
                yield Batch(failure=error)
                self._closed.wait(jittered(PAUSE_MAX_S / 4))
                self.feed = self._new_feed()

    def _apply(self, batch: Batch, values: dict[str, Any]) -> None:
        with self.changed:
            for event in batch.events:
                if event.is_deleted:
                    values.pop(event.key, None)
                else:
                    values[event.key] = event.value
            if batch.position is not None:
                self.values, self._is_listed = values, True
            self.is_current = batch.is_current
            self.changed.notify_all()

    def _run(self, batches: Iterator[Batch]) -> None:
        try:
            for _ in batches:
                pass
        except Exception as error:  # noqa: BLE001 - the mirror raises it
            self.error = self.error or error
        with self.changed:
            self.is_current = False
            self.changed.notify_all()

    def close(self) -> None:
        self.error = self.error or RuntimeError("the mirror is closed")
        self._closed.set()
        self.feed.close()


class Mirror(Mapping[str, Any]):
    """A read-only dict that follows the ring, and lists again if it has missed changes; see `KeySpace.mirror`.

    During an outage it keeps the last values. After an error that will not pass, such as a lost permission, every read
    raises that error. Threads may share it, but must not modify its values.
    """

    def __init__(self, new_feed: Callable[[], Feed]) -> None:
        self._copy = _Copy(new_feed)
        self._use = SingleUse("mirror")
        weakref.finalize(self, self._copy.close)
        self._copy.feed.transport.dependents.add(self._copy)

    def _values(self) -> dict[str, Any]:
        if self._copy.error is not None:
            raise self._copy.error.with_traceback(None)
        return self._copy.values

    @property
    def is_current(self) -> bool:
        """Whether changes are arriving. It is false while it lists again, and once an outage has been noticed."""
        return self._copy.is_current

    def snapshot(self) -> dict[str, Any]:
        """Returns a copy that does not change."""
        with self._copy.changed:
            return dict(self._values())

    def wait_for(self, condition: Callable[["Mirror"], object], timeout: float | None = None) -> bool:
        """Waits until `condition(self)` is true. Returns false if `timeout` seconds pass first."""

        def holds() -> bool:
            self._values()
            return bool(condition(self))

        with self._copy.changed:
            return self._copy.changed.wait_for(holds, timeout)

    def __getitem__(self, key: str) -> Any:
        with self._copy.changed:
            return self._values()[key]

    def __len__(self) -> int:
        with self._copy.changed:
            return len(self._values())

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def keys(self) -> KeysView[str]:
        return self.snapshot().keys()

    def items(self) -> ItemsView[str, Any]:
        return self.snapshot().items()

    def values(self) -> ValuesView[Any]:
        return self.snapshot().values()

    def close(self) -> None:
        """Stops following the ring. It cannot be read after that."""
        self._copy.close()

    def __enter__(self) -> "Mirror":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
