"""A mirror. Its feed is read in the background, which stops when nothing refers to the mirror any more."""

import functools
import time
import weakref
from collections.abc import Callable, ItemsView, Iterator, KeysView, Mapping, ValuesView
from typing import Any

from ._feed import PAUSE_MAX_S, Batch, Feed
from ._runtime import Condition, Flag
from ._single_use import Owner, SingleUse
from ._transport import jittered, log
from .errors import HistoryGoneError


class _Copy:
    """The values of a mirror, and the work that updates them."""

    def __init__(self, new_feed: Callable[[], Feed]) -> None:
        self._new_feed = new_feed
        self.feed = new_feed()
        transport = self.feed.transport
        self.changed = transport.runtime.condition()
        self.values: dict[str, Any] = {}
        self.is_listed = self.is_current = False
        self.error: Exception | None = None
        self.owner = Owner("mirror")
        self._closed = Flag(transport.runtime)
        self._retries_first_listing_until = time.monotonic() + transport.timeout_s / 2
        self._cancel: Callable[[], None] = lambda: None
        transport.dependents.add(self)

    def start(self) -> None:
        self._cancel = self.feed.transport.runtime.spawn(self._run, "kvnode-mirror")

    async def _follow(self) -> None:
        while not self._closed.is_set():
            try:
                # Readers keep the old values until the new listing is complete.
                await self.feed.run(functools.partial(self._apply, {}))
            except HistoryGoneError as error:
                log.info("a mirror is listing again: %s", error.cause)
                await self._apply({}, Batch(failure=error))
                await self._closed.wait(jittered(PAUSE_MAX_S / 4))
                self.feed = self._new_feed()

    async def _apply(self, values: dict[str, Any], batch: Batch) -> None:
        if batch.failure is not None and not self.is_listed and time.monotonic() >= self._retries_first_listing_until:
            raise batch.failure
        with self.changed:
            for event in batch.events:
                if event.is_deleted:
                    values.pop(event.key, None)
                else:
                    values[event.key] = event.value
            if batch.position is not None:
                self.values, self.is_listed = values, True
            self.is_current = batch.is_current
            self.changed.notify_all()

    async def _run(self) -> None:
        try:
            await self._follow()
        except Exception as error:  # noqa: BLE001 - the mirror raises it
            self.error = self.error or error
        finally:
            self._end()

    def _end(self) -> None:
        with self.changed:
            self.error = self.error or RuntimeError("the mirror is closed")
            self.is_current = False
            self.changed.notify_all()

    def stop(self) -> None:
        if self.owner.is_this_process:
            self._end()
            self._closed.set()
            self.feed.close()
            self._cancel()

    async def close(self) -> None:
        self.stop()


class Mirror(Mapping[str, Any]):
    """A read-only dict that follows the ring, and lists again if it has missed changes; see `KeySpace.mirror`.

    During an outage it keeps the last values. After an error that will not pass, such as a lost permission, every read
    raises that error. Threads may share it, but must not modify its values. In a forked child, every read raises
    `RuntimeError`, so open a mirror after the fork.
    """

    def __init__(self, copy: _Copy) -> None:
        self._copy = copy
        self._use = SingleUse("mirror")
        weakref.finalize(self, copy.stop)

    @staticmethod
    async def _open(new_feed: Callable[[], Feed]) -> "Mirror":
        copy = _Copy(new_feed)
        mirror = Mirror(copy)
        try:
            copy.start()
            await mirror.wait_for(lambda _: copy.is_listed)
        except BaseException:
            copy.stop()
            raise
        return mirror

    def _locked(self) -> Condition:
        self._copy.owner.check()
        return self._copy.changed

    def _values(self) -> dict[str, Any]:
        if self._copy.error is not None:
            raise self._copy.error.with_traceback(None)
        return self._copy.values

    @property
    def is_current(self) -> bool:
        """Whether changes are arriving. It is false while it lists again, and once an outage has been noticed."""
        return self._copy.is_current and self._copy.owner.is_this_process

    def snapshot(self) -> dict[str, Any]:
        """Returns a copy that does not change."""
        with self._locked():
            return dict(self._values())

    def __getitem__(self, key: str) -> Any:
        with self._locked():
            return self._values()[key]

    def __len__(self) -> int:
        with self._locked():
            return len(self._values())

    def __iter__(self) -> Iterator[str]:
        return iter(self.snapshot())

    def keys(self) -> KeysView[str]:
        return self.snapshot().keys()

    def items(self) -> ItemsView[str, Any]:
        return self.snapshot().items()

    def values(self) -> ValuesView[Any]:
        return self.snapshot().values()

    async def wait_for(self, condition: Callable[["Mirror"], object], timeout: float | None = None) -> bool:
        """Waits until `condition(self)` is true. Returns false if `timeout` seconds pass first."""

        def holds() -> bool:
            self._values()
            return bool(condition(self))

        with self._locked():
            return await self._copy.changed.wait_for(holds, timeout)

    async def close(self) -> None:
        """Stops following the ring. It cannot be read after that."""
        await self._copy.close()

    async def __aenter__(self) -> "Mirror":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
