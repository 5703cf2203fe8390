"""Maps a request to the leader of its partition. An outdated route only costs a hop, since any node serves any key."""

from ._wire import Message

HASHES = 1 << 128
# The default of --replication-factor, on which a key's partition depends.
USUAL_REPLICATION_FACTOR = 3


def _position(key: str) -> int:
    # A short-lived client never routes, and the module would add a tenth to its start.
    import hashlib

    return int.from_bytes(hashlib.sha256(key.encode()).digest()[:16], "big")


def partition_order(key: str) -> int:
    """Sorts keys by their partitions. With another replication factor, each partition's keys form a few runs."""
    return _position(key) % (HASHES // USUAL_REPLICATION_FACTOR)


class Leaders:
    """One node's recent view of the leaders, from a response of `Cluster.Leaders`."""

    def __init__(self, view: Message) -> None:
        ids = dict(enumerate(view["nodes"]))
        self._ids: list[str] = [ids.get(index, "") for index in view["leaders"]]
        # Whether one node leads all partitions, and the other members should relieve it of reads.
        self.spreads_reads = bool(view.get("readers"))
        # As in ring/src/partition.rs. The factor is the one that the ring hashes with, and not its number of copies.
        self._slot_length: int = HASHES // view["replication_factor"]
        self._partition_length: int = (self._slot_length - 1) // len(self._ids) + 1

    def partition_of(self, key: str) -> int:
        return _position(key) % self._slot_length // self._partition_length

    def leader_of(self, key: str) -> str:
        """Returns the leader's ID, which is empty if it is unknown."""
        return self._ids[self.partition_of(key)]


def reads_plain_keys(method: str, request: Message) -> bool:
    return method == "kv/get" or (method == "transactions/execute" and "collection" not in request)


def routing_key(request: Message) -> str | None:
    """Returns the key or the collection whose leader should get a request, or None if any node does as well."""
    if "stale" in request:
        # A near replica is better than a far leader.
        return None
    if request.get("collection"):
        return str(request["collection"])
    if "operations" in request:
        # A transaction without a collection is decided in the partition of its least written key.
        operations: list[Message] = request["operations"]
        written = (key for operation in operations if "get" not in operation and (key := _key_in(operation)))
        return min(written, default=None) or (_key_in(operations[0]) if operations else None)
    return _key_in(request)


def _key_in(message: Message) -> str | None:
    """An operation, or a write with a TTL, wraps the message that has the key."""
    if isinstance(key := message.get("key"), str):
        return key
    return next((_key_in(inner) for inner in message.values() if isinstance(inner, dict)), None)
