"""What plain keys and collections have in common."""

import abc
import math
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from . import _retry
from ._advice import warn
from ._feed import Feed
from ._holding import Guards
from ._mirror import Mirror
from ._opening import Opening
from ._operation import Operation, Patch, list_change, patch_field
from ._pages import Page, Pages
from ._transaction import Transaction
from ._transport import Effect, Transport
from ._watch import Watch
from ._wire import Message, key_list, selection

T = TypeVar("T")

PAGE_KEYS = 1000


@dataclass(frozen=True)
class Entry:
    """A key with its value.

    Attributes:
        version: Increases with each change. In a collection, it is the revision of the last change.
        ttl: The seconds until a plain key expires, if it has a TTL.
        lease: The ID of the lease that a collection's key is attached to, if any.
    """

    key: str
    value: Any
    version: int
    ttl: float | None = None
    lease: int | None = None


def entry_of(key: str, found: Message, version_field: str = "version") -> Entry:
    return Entry(key, found.get("value"), int(found[version_field]), ttl_of(found), int(found.get("lease", 0)) or None)


def ttl_of(found: Message) -> float | None:
    return int(found["ttl_milliseconds"]) / 1000 if "ttl_milliseconds" in found else None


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


class Matches(Pages[Entry]):
    """The asynchronous form of `kvnode.Matches`."""

    def __init__(
        self, transport: Transport, request: Message, limit: int | None, method: str = "documents/find"
    ) -> None:
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        self.revision = 0
        self.indexes: set[str] = set()
        self.keys_read = 0
        self._is_first_page = True
        self._left = math.inf if limit is None else limit
        first = {**request, "limit": min(self._left, PAGE_KEYS)} if self._left else None
        super().__init__(transport, method, first, self._entries)

    def _entries(self, page: Message) -> Page[Entry]:
        if self._is_first_page:
            self._is_first_page = False
            warn(page.get("warnings", ()))
        entries = [entry_of(document["key"], document) for document in page["documents"]]
        self._left -= len(entries)
        self.revision = int(page["revision"])
        self.indexes.update(page["plan"]["indexes"])
        self.keys_read += int(page["plan"]["keys_read"])
        is_more = page["next_page"] and self._left > 0
        return entries, {"page": page["next_page"], "limit": min(self._left, PAGE_KEYS)} if is_more else None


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

    @abc.abstractmethod
    async def ttl(self, key: str) -> float | None:
        """Like `kvnode.KeySpace.ttl`."""

    @abc.abstractmethod
    async def set_ttl(self, key: str, ttl: float | None, *, if_version: int | None = None) -> int:
        """Like `kvnode.KeySpace.set_ttl`."""

    @abc.abstractmethod
    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""

    @abc.abstractmethod
    async def delete_prefix(self, prefix: str) -> int:
        """Like `kvnode.KeySpace.delete_prefix`."""

    @abc.abstractmethod
    async def cas(self, key: str, old: object, new: object, *, keep_ttl: bool = False) -> int:
        """Like `kvnode.KeySpace.cas`."""

    async def patch(self, key: str, patch: Patch, *, if_version: int | None = None, keep_ttl: bool = False) -> int:
        """Like `kvnode.KeySpace.patch`."""
        return await self._patch(key, patch_field(patch), if_version, keep_ttl)

    @abc.abstractmethod
    async def _patch(self, key: str, patch: Message, if_version: int | None, keep_ttl: bool) -> int: ...

    @abc.abstractmethod
    async def incr(self, key: str, by: float = 1, *, ttl: float | None = None, keep_ttl: bool = False) -> Any:
        """Like `kvnode.KeySpace.incr`."""

    async def update_list(
        self, key: str, *, add: Iterable[object] = (), remove: Iterable[object] = (), keep_ttl: bool = False
    ) -> int:
        """Like `kvnode.KeySpace.update_list`."""
        return await self._update_list(key, list_change(add, remove), keep_ttl)

    @abc.abstractmethod
    async def _update_list(self, key: str, change: Message, keep_ttl: bool) -> int: ...

    @abc.abstractmethod
    def ls(self, prefix: str = "", *, reverse: bool = False) -> AsyncIterator[str]:
        """Like `kvnode.KeySpace.ls`."""

    def find(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int | None = None,
    ) -> Matches:
        """Like `kvnode.KeySpace.find`."""
        request = {"collection": self._collection, "prefix": prefix, **selection(where, params)}
        return Matches(self._transport, request, limit)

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


def listed_keys(page: Message) -> Page[str]:
    keys = [listed["key"] for listed in page["keys"]]
    return keys, {"after": keys[-1]} if page["is_more"] else None
