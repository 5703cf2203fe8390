"""The points of commits, by which a partition tells a commit that it has never seen from one that it has forgotten.

Invariant: a point that was asked for with reserved keys or for a large commit serves one commit, and is never cached.
"""

from collections.abc import Hashable, Sequence
from dataclasses import dataclass

from ._cache import Stopwatch
from ._log import Turn
from ._runtime import Lane
from ._transport import Effect, Transport
from ._wire import Message

METHOD = "transactions/point"
# Sending a commit of this size may take long, so it asks for a point that lasts longer.
LARGE_COMMIT_BYTES = 256 << 10
RESERVED_KEYS_MAX = 10_000
RESERVED_PREFIXES_MAX = 1000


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
        self._field = {"collection": collection} if collection else {"key": key}
        self.routing_key = collection or key

    @property
    def _cache_key(self) -> Hashable:
        if self._collection:
            return self._collection
        partition = self._transport.nodes.partition_of(self._key)
        # The hash bounds the size of an entry. The point of another key would only make the commit slower.
        return ("key", hash(self._key)) if partition is None else ("partition", partition)

    def remember(self, point: Message, age: Stopwatch) -> None:
        self._transport.points.put(self._cache_key, point["point"], _lifetime_s(point), age)

    async def point(self, commit_bytes: int, turn: Turn) -> str:
        """Returns a point for a commit of this size."""
        is_large = commit_bytes >= LARGE_COMMIT_BYTES
        if not is_large and (cached := self._transport.points.get(self._cache_key)) is not None:
            return cached
        age, request = Stopwatch(), {**self._field, "commit_bytes": commit_bytes if is_large else 0}
        point = await self._transport.call(METHOD, request, Effect.READ, None, turn.lane(Lane.COMMIT))
        if not is_large:
            self.remember(point, age)
        return str(point["point"])

    async def point_of_write(self, timeout_s: float) -> str:
        """Returns a point for a ticket. A node records that before it reads the body, so the size does not matter."""
        if (cached := self._transport.points.get(self._cache_key)) is not None:
            return cached
        age = Stopwatch()
        point, _ = await self._transport.timed_call(METHOD, self._field, Effect.OPTIONAL_READ, timeout_s)
        self.remember(point, age)
        return str(point["point"])

    async def reserve(self, keys: Sequence[str], prefixes: Sequence[str], turn: Turn, commit_bytes: int) -> Reservation:
        """Waits for the turn of a retry in a collection. `commit_bytes` is the size of the last attempt's commit."""
        age, commit_bytes = Stopwatch(), commit_bytes if commit_bytes >= LARGE_COMMIT_BYTES else 0
        request = {
            "collection": self._collection,
            "conflicts": turn.conflicts,
            "place": turn.place,
            "reserved_keys": list(keys[:RESERVED_KEYS_MAX]),
            "reserved_prefixes": list(prefixes[:RESERVED_PREFIXES_MAX]),
            "commit_bytes": commit_bytes,
        }
        point = await turn.wait(self._transport, METHOD, request)
        return Reservation(self._collection, point["point"], age, _lifetime_s(point), commit_bytes)


def _lifetime_s(point: Message) -> float:
    return int(point["lifetime_milliseconds"]) / 1000
