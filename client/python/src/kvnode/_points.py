"""The points of commits, by which a partition tells a commit that it has never seen from one that it has forgotten.

Invariant: a point that was asked for with reserved keys or for a large commit serves one commit, and is never cached.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass

from ._cache import REFUSAL_LIFETIME_S, Stopwatch
from ._runtime import Lane
from ._transport import Effect, Transport
from ._wire import Message
from .errors import Error

# Sending a commit of this size may take long, so it asks for a point that lasts longer.
LARGE_COMMIT_BYTES = 256 << 10
RESERVED_KEYS_MAX = 10_000
# The answers of a node or ring that is too old, and that of the service registry.
UNSUPPORTED = ("KV-REQ-003", "KV-REQ-004", "KV-BAK-013")


@dataclass(frozen=True)
class Reservation:
    """The keys that a retry has reserved in a collection, until the commit with this point."""

    collection: str
    point: str
    age: Stopwatch
    lifetime_s: float
    commit_bytes: int

    def serves(self, commit_bytes: int) -> bool:
        """Whether its point suits a commit of that size, which may have grown a little since the last attempt."""
        return self.age.elapsed_s < self.lifetime_s and commit_bytes < max(LARGE_COMMIT_BYTES, 2 * self.commit_bytes)


class Decider:
    """The partition that decides a commit: that of its collection, or without one, that of a plain key."""

    def __init__(self, transport: Transport, collection: str, key: str = "") -> None:
        self._transport = transport
        self._collection = collection
        self._key = key
        self.routing_key = collection or key

    @property
    def _cache_key(self) -> Hashable:
        if self._collection:
            return self._collection
        partition = self._transport.nodes.partition_of(self._key)
        # The hash bounds the size of an entry. The point of another key would only make the commit slower.
        return ("key", hash(self._key)) if partition is None else ("partition", partition)

    @property
    def lacks_commit(self) -> bool:
        """Whether it has recently refused to give a point."""
        return bool(self._transport.refusals.get(("commit", self._collection)))

    def remember(self, point: Message, age: Stopwatch) -> None:
        self._transport.points.put(self._cache_key, point["point"], _lifetime_s(point), age)

    async def point(self, commit_bytes: int) -> str | None:
        """Returns a point for a commit of this size, or None if the ring or the collection lacks `Commit`."""
        is_large = commit_bytes >= LARGE_COMMIT_BYTES
        if not is_large and (cached := self._transport.points.get(self._cache_key)) is not None:
            return cached
        age = Stopwatch()
        if (point := await self._ask({"commit_bytes": commit_bytes} if is_large else {}, Lane.COMMIT)) is None:
            return None
        if not is_large:
            self.remember(point, age)
        return str(point["point"])

    async def reserve(self, keys: Sequence[str], conflicts: int, commit_bytes: int) -> Reservation | None:
        """Waits for the turn of a retry in a collection. `commit_bytes` is the size of the last attempt's commit."""
        if self.lacks_commit:
            return None
        age, commit_bytes = Stopwatch(), commit_bytes if commit_bytes >= LARGE_COMMIT_BYTES else 0
        request = {
            "conflicts": conflicts,
            "reserved_keys": list(keys[:RESERVED_KEYS_MAX]),
            "commit_bytes": commit_bytes,
        }
        if (point := await self._ask(request, Lane.QUEUE)) is None:
            return None
        return Reservation(self._collection, point["point"], age, _lifetime_s(point), commit_bytes)

    async def _ask(self, fields: Message, lane: Lane) -> Message | None:
        decider = {"collection": self._collection} if self._collection else {"key": self._key}
        try:
            return await self._transport.call("transactions/point", {**decider, **fields}, Effect.READ, None, lane)
        except Error as error:
            # A proxy that passes only the calls that it knows answers with its own 404.
            if error.code not in UNSUPPORTED and error.facts.get("status") != "404":
                raise
        self._transport.refusals.put(("commit", self._collection), True, REFUSAL_LIFETIME_S)
        return None


def _lifetime_s(point: Message) -> float:
    return int(point["lifetime_milliseconds"]) / 1000
