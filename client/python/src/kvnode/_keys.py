"""What plain keys and collections have in common."""

import abc
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from . import _retry
from ._feed import Feed
from ._holding import Guards
from ._listing import PAGE_KEYS, Entry, Matches, Page, count_keys, list_keys, read_page
from ._mirror import Mirror
from ._opening import Opening
from ._operation import Operation, Patch, milliseconds
from ._transaction import Transaction
from ._transport import Effect, Transport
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


def age_of(staleness: Mapping[str, str] | None) -> float | None:
    """A response without staleness comes from a linearizable read."""
    if staleness is None:
        return 0.0
    return int(staleness["age_milliseconds"]) / 1000 if "age_milliseconds" in staleness else None


@dataclass(frozen=True)
class Index:
    """An index of one field of the documents with a prefix."""

    field: str
    prefix: str = ""


class KeySpace(abc.ABC):
    """The asynchronous form of `kvnode.KeySpace`."""

    def __init__(self, transport: Transport, collection: str) -> None:
        self._transport = transport
        # Empty for the plain keys.
        self._collection = collection

    @abc.abstractmethod
    async def entry(self, key: str) -> Entry | None:
        """Returns a key's value with its version, or None if the key does not exist."""

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""
        entry = await self.entry(key)
        return default if entry is None else entry.value

    async def get_stale(self, key: str, default: Any = None, *, max_age: float | None = None) -> Stale:
        """Like `kvnode.KeySpace.get_stale`."""
        if max_age is not None and not 0 <= max_age < math.inf:
            raise ValueError("max_age must be a number of seconds, or None for any age")
        limit = {} if max_age is None else {"max_age_milliseconds": math.floor(max_age * 1000)}
        entry, age = await self._read_stale(key, limit)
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
        """Like `kvnode.KeySpace.put`."""
        put = Operation.put(key, value, ttl=ttl, if_version=if_version, if_absent=if_absent, keep_ttl=keep_ttl)
        return await self._version_after(put)

    @abc.abstractmethod
    async def ttl(self, key: str) -> float | None:
        """Like `kvnode.KeySpace.ttl`."""

    async def set_ttl(self, key: str, ttl: float | None, *, if_version: int | None = None) -> int:
        """Like `kvnode.KeySpace.set_ttl`."""
        return await self._version_after(Operation.set_ttl(key, ttl, if_version=if_version))

    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""
        return bool((await self._write(Operation.delete(key, if_version=if_version)))["existed"])

    @abc.abstractmethod
    async def delete_prefix(self, prefix: str) -> int:
        """Like `kvnode.KeySpace.delete_prefix`."""

    async def cas(self, key: str, old: object, new: object, *, keep_ttl: bool = False) -> int:
        """Like `kvnode.KeySpace.cas`."""
        return await self._version_after(Operation.cas(key, old, new, keep_ttl=keep_ttl))

    async def patch(self, key: str, patch: Patch, *, if_version: int | None = None, keep_ttl: bool = False) -> int:
        """Like `kvnode.KeySpace.patch`."""
        return await self._version_after(Operation.patch(key, patch, if_version=if_version, keep_ttl=keep_ttl))

    async def incr(self, key: str, by: float = 1, *, ttl: float | None = None, keep_ttl: bool = False) -> Any:
        """Like `kvnode.KeySpace.incr`."""
        if ttl is None:
            return (await self._write(Operation.incr(key, by, keep_ttl=keep_ttl))).get("value")
        return (await self._write_expiring(Operation.incr(key, by), milliseconds(ttl))).get("value")

    @abc.abstractmethod
    async def _write_expiring(self, addition: Operation, ttl_ms: int) -> Message:
        """Like `_write`, and gives the key this TTL unless it has one."""

    async def update_list(
        self, key: str, *, add: Iterable[object] = (), remove: Iterable[object] = (), keep_ttl: bool = False
    ) -> int:
        """Like `kvnode.KeySpace.update_list`."""
        return await self._version_after(Operation.update_list(key, add=add, remove=remove, keep_ttl=keep_ttl))

    def ls(self, prefix: str = "", *, reverse: bool = False, after: str = "") -> AsyncIterator[str]:
        """Like `kvnode.KeySpace.ls`."""
        return list_keys(self._transport, {**self._select(prefix), "reverse": reverse, "after": after})

    def _select(self, prefix: str, where: str | None = None, params: Mapping[str, object] | None = None) -> Message:
        return {"collection": self._collection, "prefix": prefix, **selection(where, params)}

    def find(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int | None = None,
        after: str = "",
    ) -> Matches:
        """Like `kvnode.KeySpace.find`."""
        return Matches(self._transport, {**self._select(prefix, where, params), "after": after}, limit)

    async def page(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int = PAGE_KEYS,
        token: str | None = None,
        after: str = "",
        delimiter: str = "",
        keys_only: bool = False,
        reverse: bool = False,
    ) -> Page:
        """Like `kvnode.KeySpace.page`."""
        request = {**self._select(prefix, where, params), "after": after, "delimiter": delimiter, "reverse": reverse}
        return await read_page(self._transport, request, limit, token, keys_only)

    async def count(
        self, prefix: str = "", where: str | None = None, params: Mapping[str, object] | None = None
    ) -> int:
        """Like `kvnode.KeySpace.count`."""
        return await count_keys(self._transport, self._select(prefix, where, params))

    def watch(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        with_values: bool = False,
        position: str | None = None,
    ) -> Opening[Watch]:
        """Like `kvnode.KeySpace.watch`."""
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
        """Like `kvnode.KeySpace.transaction`."""
        return await _retry.run_function(self._transport, self._collection, body, timeout, holding)

    async def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Like `kvnode.KeySpace.get_many`."""
        listed, transport = key_list(keys), self._transport
        values: list[Any] = await _retry.run_function(
            transport, self._collection, lambda tx: tx.get_many(listed, default), transport.timeout_s, only_reads=True
        )
        return values

    async def commit(
        self, operations: Iterable[Operation], *, timeout: float = 30, holding: Guards = None
    ) -> list[Any] | None:
        """Like `kvnode.KeySpace.commit`."""
        return await _retry.run_operations(self._transport, self._collection, operations, timeout, holding)

    async def add_index(self, field: str, prefix: str = "") -> None:
        """Defines an index, such as one of "spec.replicas". It makes `find` faster, and never changes its result."""
        index = {"collection": self._collection, "prefix": prefix, "field": field}
        await self._transport.call("documents/add_index", {"index": index}, Effect.IDEMPOTENT)

    async def remove_index(self, field: str, prefix: str = "") -> None:
        """Removes an index, if it exists."""
        index = {"collection": self._collection, "prefix": prefix, "field": field}
        await self._transport.call("documents/remove_index", {"index": index}, Effect.IDEMPOTENT)

    async def indexes(self) -> list[Index]:
        """Returns the indexes of these keys."""
        indexes = (await self._transport.call("documents/list_indexes", {}, Effect.READ))["indexes"]
        return [Index(index["field"], index["prefix"]) for index in indexes if index["collection"] == self._collection]
