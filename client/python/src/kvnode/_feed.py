"""Turns the streams of successive nodes into one sequence of changes.

Invariants:
1. A copy that applies all events converges on the ring's state, or the feed raises `HistoryGoneError`.
2. In a collection, each revision is delivered whole, once and in order, and never from another ring.
"""

import abc
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any

from ._attempt import UNAVAILABLE_FIX, Stream
from ._runtime import Flag, Work
from ._transport import Transport, jittered, log
from ._wire import NO_QUORUM, Message
from .errors import AccessDeniedError, Error, HistoryGoneError, RejectedError, UnavailableError

PAUSE_MIN_S = 0.05
PAUSE_MAX_S = 2.0
# Another node is tried if this one has not reached some partition for so long.
UNREACHABLE_MAX_S = 10.0


@dataclass(frozen=True)
class Event:
    """The state of a key after a change.

    Attributes:
        value: The new value; None if `is_deleted`.
        version: The key's version, or 0 for a deleted plain key. In a collection, the revision of the change.
        is_deleted: Whether the key is gone, or does not match the watch's expression any more.
    """

    key: str
    value: Any
    version: int
    is_deleted: bool = False


def event_of(item: Message, version_field: str) -> Event:
    return Event(item["key"], item.get("value"), int(item[version_field]), "value" not in item)


@dataclass(frozen=True)
class Batch:
    """Some events, or news about the connection."""

    # Each is an `Event`, or in a watch of every change, the `Changes` of some responses.
    events: Sequence[Any] = ()
    # From where a new feed continues after these events. The first one ends the listing.
    position: str | None = None
    is_current: bool = False
    failure: Error | None = None
    # In a watch of every change: the size of its responses, and a time by which the node had made the last one.
    size_bytes: int = 0
    made_at: float = 0


Deliver = Callable[[Batch], Work[None]]


class Feed(abc.ABC):
    """One thread or task runs it, and any other may close it."""

    def __init__(self, transport: Transport) -> None:
        self.transport = transport
        self.closed = Flag(transport.runtime)
        self._stream: Stream | None = None
        # When the stream's node last had a quorum for all partitions.
        self._reached_at = 0.0

    @abc.abstractmethod
    async def _open(self) -> Stream:
        """Opens a stream that continues after the last batch."""

    @abc.abstractmethod
    async def _read(self, stream: Stream, deliver: Deliver) -> None:
        """Reads a stream until it fails, or the feed is closed."""

    def merge(self, waiting: Batch, following: Batch) -> Batch | None:
        """Returns one batch in place of two that the consumer has yet to take, if it can."""
        return None

    def finish(self, batch: Batch) -> Batch:
        """Returns a batch as the consumer gets it now."""
        return batch

    async def run(self, deliver: Deliver) -> None:
        """Ends when the feed is closed. It reports a failure that may pass in a batch, and raises any other."""
        pause_s = PAUSE_MIN_S
        while not self.closed.is_set():
            stream, began = None, time.monotonic()
            try:
                self._stream = stream = await self._open()
                self._reached_at = time.monotonic()
                if not self.closed.is_set():
                    await self._read(stream, deliver)
                return
            except (UnavailableError, AccessDeniedError) as error:
                # A stream ends when its token is removed, but the token file may have a new one.
                if isinstance(error, AccessDeniedError) and stream is None:
                    raise
                failure = error
            finally:
                if stream is not None:
                    stream.close()
            if self.closed.is_set():
                return
            if stream is not None:
                self.transport.nodes.avoid(stream.node)
            report = log.warning if stream is None else log.info
            report("a watch is reconnecting: %s: %s", failure.code, failure.cause)
            await deliver(Batch(failure=failure))
            pause_s = PAUSE_MIN_S if time.monotonic() - began > PAUSE_MAX_S else min(2 * pause_s, PAUSE_MAX_S)
            await self.closed.wait(jittered(pause_s))

    def _check_reach(self, stream: Stream, unreachable: int) -> None:
        """Leaves a node that has been unable to reach some partitions for too long."""
        if not unreachable:
            self._reached_at = time.monotonic()
        elif time.monotonic() - self._reached_at > UNREACHABLE_MAX_S:
            cause = f"{stream.node.target} cannot reach {unreachable} partitions"
            raise UnavailableError(NO_QUORUM, "the watch has no quorum", cause, UNAVAILABLE_FIX)

    def close(self) -> None:
        self.closed.set()
        if self._stream is not None:
            self._stream.interrupt()


class PlainFeed(Feed):
    """The changes of plain keys."""

    def __init__(self, transport: Transport, request: Message, with_values: bool, position: str | None) -> None:
        super().__init__(transport)
        self._request = request
        self._with_values = with_values
        self._position = position
        # The keys that were delivered before the first position. An interrupted listing starts again, and then lacks
        # those that were deleted in between.
        self._listed: set[str] = set()

    async def _open(self) -> Stream:
        start = {"with_values": self._with_values} if self._position is None else {"position": self._position}
        return await self.transport.stream("documents/watch_keys", {**self._request, **start})

    async def _read(self, stream: Stream, deliver: Deliver) -> None:
        unconfirmed = set(self._listed)
        message = stream.first
        while not self.closed.is_set():
            events = [event_of(event, "version") for event in message["events"]]
            if self._position is None:
                self._listed.update(event.key for event in events)
                unconfirmed.difference_update(event.key for event in events)
                if message["position"]:
                    events += [Event(key, None, 0, is_deleted=True) for key in sorted(unconfirmed)]
                    self._listed.clear()
            self._position = message["position"] or self._position
            unreachable = message["partitions_unreachable"]
            await deliver(Batch(events, self._position, is_current=not unreachable and not message["is_listing"]))
            self._check_reach(stream, unreachable)
            message = await stream.read()


class CollectionFeed(Feed):
    """The changes of a collection's keys."""

    def __init__(
        self,
        transport: Transport,
        request: Message,
        *,
        listing: Message | None = None,
        position: str | None = None,
        start: int = 0,
    ) -> None:
        super().__init__(transport)
        self._request = request
        # The request for the next page of the listing, until that is complete.
        self._listing = listing
        self._ring = ""
        # The first revision that has not been delivered, and one that the collection is known to have reached.
        self._next, self._reached = start, 0
        if position is not None:
            try:
                self._ring, following, reached = position.split(":")
                self._next, self._reached = int(following), int(reached)
            except ValueError:
                raise ValueError("the position is not from a watch of a collection") from None

    async def _open(self) -> Stream:
        try:
            return await self.transport.stream("collections/watch", {**self._request, "from": self._next})
        except RejectedError as error:
            if error.code == "KV-COL-002" and self._reached:
                raise _history_gone(f"the watch was at revision {self._reached}, but {error.cause}") from error
            raise

    def _batch(self, events: Sequence[Event]) -> Batch:
        return Batch(events, f"{self._ring}:{self._next}:{self._reached}", is_current=True)

    async def _read(self, stream: Stream, deliver: Deliver) -> None:
        ring, revision = stream.first["ring"], int(stream.first["revision"])
        if self._ring not in ("", ring):
            raise _history_gone(f"the watch began in ring {self._ring}, and this is ring {ring}")
        if revision < self._reached:
            raise _history_gone(f"the collection went back from revision {self._reached} to {revision}")
        self._ring, self._reached, self._next = ring, revision, max(self._next, revision + 1)
        if self._listing is not None:
            self._listing.setdefault("revision", revision)
            await deliver(Batch())
        while self._listing is not None:
            if self.closed.is_set():
                return
            page = await self.transport.call("documents/find", self._listing)
            self._listing = {**self._listing, "page": page["next_page"]} if page["next_page"] else None
            await deliver(Batch([event_of(document, "version") for document in page["documents"]]))
        await deliver(self._batch([]))
        while not self.closed.is_set():
            message = await stream.read()
            revision = int(message["revision"])
            if revision >= self._next:
                self._next = revision + 1
                if message["events"]:
                    self._reached = revision
                await deliver(self._batch([event_of(event["item"], "changed") for event in message["events"]]))
            else:
                await deliver(self._batch([]))


def _history_gone(cause: str) -> HistoryGoneError:
    message = "the watch cannot continue: the ring was recreated or has lost data"
    return HistoryGoneError("KV-COL-001", message, cause, "watch again with with_values=True, or use a mirror")
