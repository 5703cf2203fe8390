"""The feed of a watch that delivers every change, of plain keys or of many collections.

Invariant: each position covers exactly the events up to its batch, and a new stream starts from the last one. So the
client neither drops nor repeats an event.
"""

import base64
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Literal

from ._attempt import Stream
from ._feed import Batch, Deliver, Feed
from ._listing import ttl_of
from ._transport import Transport
from ._wire import Message
from .errors import RejectedError

LIMIT_DEFAULT = 1000
# Responses are merged into one batch up to this size.
MERGED_BYTES_MAX = 1 << 20
# A batch that has waited for less has the node's lag, so that a consumer which keeps up sees 0.
COUNTED_WAIT_MIN_S = 1.0


@dataclass(frozen=True)
class Change:
    """One change; see `Client.watch_changes`.

    Attributes:
        action: What a copy has to do. "clear" removes all keys of the collection, whose current ones then follow.
        cause: Why. "ttl" means that only the TTL has changed, and "filter" that the new value does not match.
            "gap" means that the collection was compacted or deleted before its changes were delivered.
        collection: The key's collection; empty for a plain key.
        key: Empty for "clear".
        value: The new value of a "put".
        version: The version of a plain key after the change, or the collection's revision.
        ttl: The TTL that the change has set or kept on a plain key.
        transaction: Names the transaction that has written a plain key; empty if none has.
        is_partial: Whether a later batch has further changes of the same revision, or with `whole_transactions`
            of the same transaction.
        age: Only in `Client.history`: it is at least so many seconds old.
    """

    action: Literal["put", "delete", "clear"]
    cause: Literal["write", "expiry", "ttl", "listing", "filter", "gap", "restore"]
    collection: str
    key: str
    value: Any
    version: int
    ttl: float | None = None
    transaction: str = ""
    is_partial: bool = False
    age: float | None = None

    @property
    def is_deleted(self) -> bool:
        """Whether it has no value, as for an `Event`."""
        return self.action != "put"


@dataclass(frozen=True)
class Changes:
    """A batch of changes. An empty one arrives at the start, and then every few seconds.

    Attributes:
        position: From where a new watch continues exactly after these events. Store it together with their effects,
            outside the watched prefix. Store that of an empty batch too.
        is_listing: Whether more of the initial values follow.
        lag: The consumer is at least so many seconds behind; 0 if it has caught up. It includes the time for which
            the batch has waited for the consumer.
        partitions_unreachable: How many partitions have no quorum for now. Their changes follow later.
        is_consistent: Whether a copy with all events so far is the result of some of the committed transactions, run
            one after another. Only `whole_transactions` sets it.
    """

    events: list[Change]
    position: str
    is_listing: bool = False
    lag: float = 0
    partitions_unreachable: int = 0
    is_consistent: bool = False


def change_of(event: Message) -> Change:
    return Change(
        event["action"].lower(),
        event["cause"].lower(),
        event["collection"],
        event["key"],
        event.get("value"),
        int(event["version"]),
        ttl_of(event),
        event["transaction"],
        event["is_partial"],
    )


def start_of(with_values: bool, position: str | Sequence[str] | None) -> Message:
    """Returns the fields that say where a watch starts."""
    if position is None:
        return {"with_values": with_values}
    if with_values:
        raise ValueError("pass either with_values or position")
    positions = [position] if isinstance(position, str) else list(position)
    # A node would take no position for a start at the present, and skip changes.
    if not positions or not all(positions):
        raise ValueError("a position is empty")
    return {"positions": positions}


def share_of(share: tuple[int, int] | None) -> Message:
    if share is None:
        return {}
    if len(share) != 2 or not 1 <= share[0] <= share[1]:
        raise ValueError("a share is a pair such as (2, 8), for the second of eight parts")
    return {"share": share[0], "shares": share[1]}


class ChangeFeed(Feed):
    """It keeps the whole position, of which most responses have only the bytes that changed."""

    def __init__(self, transport: Transport, request: Message, start: Message) -> None:
        super().__init__(transport)
        self._request = request
        self._start = start
        self._position = bytearray()

    async def _open(self) -> Stream:
        return await self.transport.stream("documents/watch_changes", {**self._request, **self._start})

    async def _read(self, stream: Stream, deliver: Deliver) -> None:
        message, made_at = stream.first, 0.0
        while not self.closed.is_set():
            interval_s, now = int(message.get("interval_microseconds", 0)) / 1e6, time.monotonic()
            made_at = min(now, made_at + interval_s) if interval_s else now
            changes = Changes(
                [change_of(event) for event in message["events"]],
                self._advance(message),
                message["is_listing"],
                int(message["lag_milliseconds"]) / 1000,
                message["partitions_unreachable"],
                bool(message.get("is_consistent")),
            )
            self._start = {"positions": [changes.position]}
            is_current = not changes.partitions_unreachable and not changes.is_listing
            await deliver(Batch([changes], is_current=is_current, size_bytes=stream.message_bytes, made_at=made_at))
            self._check_reach(stream, changes.partitions_unreachable)
            message = await stream.read()

    def merge(self, waiting: Batch, following: Batch) -> Batch | None:
        if not following.events:
            return None
        (first,), (second,) = waiting.events, following.events
        events, size_bytes = first.events + second.events, waiting.size_bytes + following.size_bytes
        has_room = len(events) <= (self._request["limit"] or LIMIT_DEFAULT) and size_bytes <= MERGED_BYTES_MAX
        if first.events and second.events and not has_room:
            return None
        # The rest of a partial revision or transaction is promised for a later batch.
        may_be_partial = self._request["collections"] or "whole_transactions" in self._request
        if may_be_partial and any(event.is_partial for event in first.events):
            return None
        if first.is_consistent and not second.is_consistent:
            return None
        return replace(following, events=[replace(second, events=events)], size_bytes=size_bytes)

    def finish(self, batch: Batch) -> Batch:
        if not batch.events:
            return batch
        (changes,), waited_s = batch.events, time.monotonic() - batch.made_at
        if waited_s < COUNTED_WAIT_MIN_S or not (changes.events or changes.lag):
            return batch
        return replace(batch, events=[replace(changes, lag=changes.lag + waited_s)])

    def _advance(self, message: Message) -> str:
        """Returns the position after a response."""
        if message["position"]:
            self._position = bytearray(base64.b64decode(message["position"]))
        for patch in message["position_patches"]:
            start, data = patch["offset"], base64.b64decode(patch["data"])
            if start + len(data) > len(self._position):
                cause, fix = (
                    "it changes bytes outside the position",
                    "check any proxy, and resume from the last position",
                )
                raise RejectedError("KV-CONN-002", "the response is not from a kvnode", cause, fix)
            self._position[start : start + len(data)] = data
        return base64.b64encode(self._position).decode()
