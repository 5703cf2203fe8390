"""Watches and mirrors."""

from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from .. import _mirror, _watch
from .._changes import Changes
from .._feed import Event
from .threads import call_back, run, run_next

T = TypeVar("T")
W = TypeVar("W", bound="_Iterator[Any]")


class _Iterator(Iterator[T]):
    def __init__(self, inner: _watch._Iterator[T]) -> None:
        self._inner = inner

    @property
    def is_current(self) -> bool:
        """Whether changes are arriving. It is false during the listing, and once an outage has been noticed."""
        return self._inner.is_current

    def poll(self, timeout: float | None = None) -> T | None:
        """Returns the next event or batch, or None after `timeout` seconds or if the watch is closed."""
        return run(self._inner.poll(timeout))

    def __next__(self) -> T:
        return run_next(self._inner)

    def close(self) -> None:
        """Ends the watch. Any thread may call it."""
        run(self._inner.close())

    def __enter__(self: W) -> W:  # noqa: PYI019 - typing.Self needs Python 3.11
        run(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Watch(_Iterator[Event]):
    """An iterator over changes, which resumes at another node and outlasts outages; see `KeySpace.watch`.

    It raises `HistoryGoneError` if changes were missed, and ends when it is closed. One thread at a time may read it.
    """

    _inner: _watch.Watch

    @property
    def position(self) -> str | None:
        """A token from which a new watch misses nothing after the events returned so far. It may repeat some.

        It is None until the current values have been returned.
        """
        return self._inner.position


class ChangeWatch(_Iterator[Changes]):
    """An iterator over batches of changes, which resumes at another node and outlasts outages.

    It ends when it is closed. One thread at a time may read it. See `Client.watch_changes`.
    """


class Mirror(_mirror.MirrorView):
    """A read-only dict that follows the ring, and lists again if it has missed changes; see `KeySpace.mirror`.

    During an outage it keeps the last values. After an error that will not pass, such as a lost permission, every read
    raises that error. Threads may share it, but must not modify its values. In a forked child, every read raises
    `RuntimeError`, so open a mirror after the fork.
    """

    def __init__(self, inner: _mirror.Mirror) -> None:
        super().__init__(inner._copy)
        self._inner = inner

    def wait_for(self, condition: Callable[["Mirror"], object], timeout: float | None = None) -> bool:
        """Waits until `condition(self)` is true. Returns false if `timeout` seconds pass first."""
        return run(self._inner.wait_for(lambda _: call_back(condition, self), timeout))

    def close(self) -> None:
        """Stops following the ring. It cannot be read after that."""
        run(self._inner.close())

    def __enter__(self) -> "Mirror":  # noqa: PYI034 - typing.Self needs Python 3.11
        run(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
