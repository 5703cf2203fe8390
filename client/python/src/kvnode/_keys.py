"""What plain keys and collections have in common."""

import abc
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from . import _retry
from ._feed import Feed
from ._holding import Guards
from ._listing import Entry, stale_read
from ._mirror import Mirror
from ._opening import Opening
from ._operation import Operation, Patch, milliseconds
from ._scanner import Scanner
from ._transaction import Transaction
from ._transport import Transport
from ._watch import Watch
from ._wire import Message, key_list, selection

T = TypeVar("T")


@dataclass(frozen=True)
class Stale:
    """The result of a stale read.

    Attributes:
        value: The key's value, or the default if it did not exist.
        version: Its version, or 0 if it did not exist.
        age: The value reflects every write that was acknowledged more than this many seconds before the call.
            It is None if that is unknown, as at a node that has not reached a quorum since it restarted.
    """

    value: Any
    version: int
    age: float | None


@dataclass(frozen=True)
class Index:
    """An index of the documents with a prefix. Several fields have commas between them."""

    field: str
    prefix: str = ""


class KeySpace(Scanner):
    """The operations on the plain keys of a `Client`, or on the keys of a `Collection`.

    Keys are strings. A value is None, a bool, int, float, str or bytes, or a list or dict of values.
    Times are in seconds. Every operation is linearizable, unless it says otherwise.
    """

    def __init__(self, transport: Transport, collection: str) -> None:
        self._transport = transport
        # Empty for the plain keys.
        self._collection = collection

    @abc.abstractmethod
    async def entry(self, key: str) -> Entry | None:
        """Returns a key's value with its version, or None if the key does not exist."""

    @abc.abstractmethod
    async def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""

    async def get_stale(self, key: str, default: Any = None, *, max_age: float | None = None) -> Stale:
        """Reads a key from any reachable replica, without a quorum. The value may be older than that of an earlier read.

        Raises:
            UnavailableError: No replica is reachable, or none is known to be at most `max_age` old.
        """
        entry, age = await self._read_stale(key, stale_read(max_age))
        return Stale(default, 0, age) if entry is None else Stale(entry.value, entry.version, age)

    @abc.abstractmethod
    async def _read_stale(self, key: str, limit: Message) -> tuple[Entry | None, float | None]: ...

    @abc.abstractmethod
    async def _write(self, operation: Operation) -> Message:
        """Applies one operation, and returns the fields of its result."""

    async def _version_after(self, operation: Operation) -> int:
        return int((await self._write(operation))["version"])

    async def put(
        self,
        key: str,
        value: object,
        *,
        ttl: float | None = None,
        if_version: int | None = None,
        if_absent: bool = False,
        keep_ttl: bool = False,
    ) -> int:
        """Writes a key, which expires after `ttl`, and returns its version.

        Without `ttl`, the key becomes permanent. With `keep_ttl`, it expires when it would have anyway.

        Raises:
            ConflictError: The key does not have the version `if_version`, or exists in spite of `if_absent`.
        """
        put = Operation.put(key, value, ttl=ttl, if_version=if_version, if_absent=if_absent, keep_ttl=keep_ttl)
        return await self._version_after(put)

    @abc.abstractmethod
    async def ttl(self, key: str) -> float | None:
        """Returns the seconds until a key or its lease expires, or None if it is permanent.

        Raises:
            NotFoundError: The key does not exist.
        """

    async def set_ttl(self, key: str, ttl: float | None, *, if_version: int | None = None) -> int:
        """Makes a key expire `ttl` from now, or never for None. The value stays. Returns the key's new version.

        A collection's key leaves its lease, and `ttl` is rounded up to whole seconds.

        Raises:
            NotFoundError: The key does not exist.
            ConflictError: It does not have the version `if_version`.
        """
        return await self._version_after(Operation.set_ttl(key, ttl, if_version=if_version))

    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""
        return bool((await self._write(Operation.delete(key, if_version=if_version)))["existed"])

    @abc.abstractmethod
    async def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys with a prefix, and returns their number.

        A collection deletes fewer than 200,000 in one revision. More, and plain keys, are deleted in batches, so a key
        that is written meanwhile may stay. If that stops halfway, it raises `OutcomeUnknownError`, and you can call it
        again.
        """

    async def cas(self, key: str, old: object, new: object, *, keep_ttl: bool = False) -> int:
        """Compares and swaps: writes `new` if the key has the value `old`, and returns its version.

        The key keeps its time of expiry.
        The types must be the same too, so 1 differs from 1.0. Only a collection takes a str for its UTF-8 bytes.

        Raises:
            ConflictError: The key has another value.
            NotFoundError: The key does not exist.
        """
        return await self._version_after(Operation.cas(key, old, new, keep_ttl=keep_ttl))

    async def patch(self, key: str, patch: Patch, *, if_version: int | None = None, keep_ttl: bool = False) -> int:
        """Changes a part of a document, and returns its version.

        A dict is a JSON Merge Patch, which removes the members that are None and creates a missing key.
        A list is a JSON Patch, which raises `ConflictError` if a "test" fails.
        The key keeps its time of expiry.
        """
        return await self._version_after(Operation.patch(key, patch, if_version=if_version, keep_ttl=keep_ttl))

    async def incr(self, key: str, by: float = 1, *, ttl: float | None = None, keep_ttl: bool = False) -> Any:
        """Adds to a number, and returns the sum. A missing key counts as zero.

        With `ttl`, the counter expires: it keeps a TTL that is running, and otherwise gets this one.
        The key keeps its time of expiry.

        For a plain key it returns None in the rare case that the ring has applied the addition, but lost the sum.
        """
        if ttl is None:
            return (await self._write(Operation.incr(key, by, keep_ttl=keep_ttl))).get("value")
        return (await self._write_expiring(Operation.incr(key, by), milliseconds(ttl))).get("value")

    @abc.abstractmethod
    async def _write_expiring(self, addition: Operation, ttl_ms: int) -> Message:
        """Like `_write`, and gives the key this TTL unless it has one."""

    async def update_list(
        self, key: str, *, add: Iterable[object] = (), remove: Iterable[object] = (), keep_ttl: bool = False
    ) -> int:
        """Prepends `add` to a list, removes the first occurrence of each of `remove`, and returns the version.

        A missing key counts as the empty list. A TTL is treated as by `incr`.
        """
        return await self._version_after(Operation.update_list(key, add=add, remove=remove, keep_ttl=keep_ttl))

    def _space(self) -> Message:
        return {"collection": self._collection}

    def watch(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        with_values: bool = False,
        position: str | None = None,
    ) -> Opening[Watch]:
        """Returns the changes of the keys with a prefix from now on, or from the `position` of an earlier watch.

        `with_values` puts the current values first. A key that stops matching `where` is reported as deleted.
        A collection delivers every change once and in order. For plain keys, a watch may skip intermediate values
        or repeat a state, and different keys have no common order.
        """
        if with_values and position is not None:
            raise ValueError("pass either with_values or position")
        if position == "":
            raise ValueError("the position is empty")
        return Opening("watch", Watch._open(self._feed(prefix, selection(where, params), with_values, position)))

    def mirror(
        self, prefix: str = "", where: str | None = None, params: Mapping[str, object] | None = None
    ) -> Opening[Mirror]:
        """Loads the keys with a prefix into a local mapping, which then follows their changes."""
        selected = selection(where, params)
        return Opening("mirror", Mirror._open(lambda: self._feed(prefix, selected, True, None)))

    @abc.abstractmethod
    def _feed(self, prefix: str, selected: Message, with_values: bool, position: str | None) -> Feed: ...

    async def transaction(
        self, body: Callable[[Transaction], Awaitable[T]], *, timeout: float = 30, holding: Guards = None
    ) -> T:
        """Calls `body`, commits its reads and writes atomically, and returns its result.

        After a conflict it calls `body` again, for up to `timeout`, so that should have no other side effects.
        If `body` raises an exception, nothing is written. The caller gets it only if the reads were consistent,
        except for `KeyboardInterrupt` and `SystemExit`, which end the transaction at once.
        If the response to the commit is lost, it asks any node for the outcome, for up to `timeout`.

        Args:
            holding: A lock, a lease, or a list of them, which must still be held at the commit. They belong to one
                collection, which is the only one that the transaction may use. An int is the ID of a lease there.

        Raises:
            ConflictError: A lock is lost (KV-CON-002), or the transaction had conflicts until `timeout` (KV-TX-001).
            NotFoundError: A lease has ended (KV-COL-003).
            OutcomeUnknownError: The response was lost, and no node could tell the outcome in time.
        """
        return await _retry.run_function(self._transport, self._collection, body, timeout, holding)

    async def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Returns the values that the keys had at one instant, in their order, with `default` for a missing key.

        Up to 1000 keys with 64 MiB of values take one call. More plain keys can raise `ConflictError` if they keep
        changing.
        """
        listed, transport = key_list(keys), self._transport
        values: list[Any] = await _retry.run_function(
            transport, self._collection, lambda tx: tx.get_many(listed, default), transport.timeout_s, only_reads=True
        )
        return values

    async def commit(
        self, operations: Iterable[Operation], *, timeout: float = 30, holding: Guards = None
    ) -> list[Any] | None:
        """Runs operations in order as one transaction, at most once. If one fails, it raises that error.

        Up to 1000 operations take one commit and no reads, so it suits contended keys. They can write at most 1000
        keys of a collection. `holding` is as for `transaction`.

        Returns:
            For each operation, the value of a `get`, the sum of an `incr`, whether a deleted key existed, or None.
            None instead of the list means that it has committed, but that the results were lost or exceeded 64 MiB.

        Raises:
            OutcomeUnknownError: The response was lost, and no node could tell the outcome in time.
        """
        return await _retry.run_operations(self._transport, self._collection, operations, timeout, holding)

    async def add_index(self, field: str, prefix: str = "") -> None:
        """Defines an index, such as one of "spec.replicas", or one of several fields such as "customer, created".

        It makes `find` faster, and lets it order by the last field.
        """
        index = {"collection": self._collection, "prefix": prefix, "field": field}
        await self._transport.call("documents/add_index", {"index": index})

    async def remove_index(self, field: str, prefix: str = "") -> None:
        """Removes an index, if it exists."""
        index = {"collection": self._collection, "prefix": prefix, "field": field}
        await self._transport.call("documents/remove_index", {"index": index})

    async def indexes(self) -> list[Index]:
        """Returns the indexes of these keys."""
        indexes = (await self._transport.call("documents/list_indexes", {}))["indexes"]
        return [Index(index["field"], index["prefix"]) for index in indexes if index["collection"] == self._collection]
