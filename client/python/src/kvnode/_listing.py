"""Entries, and the pager of listings, finds, single pages and counts."""

import math
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar

from ._pages import Pages, Parsed
from ._transport import Transport
from ._wire import Message
from .errors import RejectedError

PAGE_METHOD = "documents/page"
PAGE_KEYS = 1000
PAGE_FOLDERS_MAX = 10_000
NODE_TOO_OLD = "KV-BAK-013"
T = TypeVar("T")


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


def stale_read(max_age: float | None) -> Message:
    """Returns the field `stale` of a request."""
    if max_age is not None and not 0 <= max_age < math.inf:
        raise ValueError("max_age must be a number of seconds, or None for any age")
    return {} if max_age is None else {"max_age_milliseconds": math.floor(max_age * 1000)}


def age_of(staleness: Mapping[str, str] | None) -> float | None:
    """A response without staleness comes from a linearizable read."""
    if staleness is None:
        return 0.0
    return int(staleness["age_milliseconds"]) / 1000 if "age_milliseconds" in staleness else None


@dataclass(frozen=True)
class Page:
    """One page of a listing; see `KeySpace.page`.

    Attributes:
        entries: The keys that are in no folder. With `keys_only`, their values are None.
        folders: The folders, each with the prefix at its start and the delimiter at its end.
        next_token: The `token` of the next page, or None if this is the last.
        revision: In a collection, the revision at which all pages are read.
        age: As in `Listing`, and so are `missing_partitions` and `undecided_keys`.
    """

    entries: list[Entry]
    folders: list[str]
    next_token: str | None
    revision: int = 0
    age: float | None = 0.0
    missing_partitions: frozenset[int] = frozenset()
    undecided_keys: frozenset[str] = frozenset()


class Count(int):
    """A number of keys, with the attributes `age`, `missing_partitions` and `undecided_keys` of a `Listing`."""

    age: float | None
    missing_partitions: set[int]
    undecided_keys: set[str]


@dataclass(frozen=True)
class Size:
    """A number of keys, and their names, their values and 148 bytes for each, as a quota counts them."""

    keys: int = 0
    bytes: int = 0


@dataclass(frozen=True)
class Usage:
    """The result of `KeySpace.usage`.

    Attributes:
        total: All keys, including those in no folder.
        folders: The folders, each with the prefix at its start and the delimiter at its end.
        age: As in `Listing`, and so are `missing_partitions` and `undecided_keys`.
    """

    total: Size
    folders: dict[str, Size]
    age: float | None = 0.0
    missing_partitions: frozenset[int] = frozenset()
    undecided_keys: frozenset[str] = frozenset()


class Listing(Pages[T]):
    """The result of a listing, which fetches a page when it needs one. After an error, iterating again continues it.

    Attributes:
        revision: In a collection, the revision at which all pages are read.
        indexes: The fields of the indexes that were used so far.
        keys_read: How many keys the replicas have read so far.
        age: In a stale read, the age in seconds of the oldest replica so far, or None if that is unknown.
        missing_partitions: In a partial read, the partitions whose keys were left out so far.
        undecided_keys: In a partial read, the locked keys that were left out because their transactions' outcomes
            could not be learned.
    """

    revision: int
    indexes: set[str]
    keys_read: int
    age: float | None
    missing_partitions: set[int]
    undecided_keys: set[str]

    def __init__(
        self,
        transport: Transport,
        request: Message,
        limit: int | None,
        items_of: Callable[[Message], list[T]],
        page_keys: int = PAGE_KEYS,
    ) -> None:
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        self.revision = 0
        self.indexes = set()
        self.keys_read = 0
        self.age = 0.0
        self.missing_partitions = set()
        self.undecided_keys = set()
        self._items_of = items_of
        self._page_keys = page_keys
        self._left = math.inf if limit is None else limit
        first = {**request, "limit": min(self._left, self._page_keys)} if self._left else None
        super().__init__(transport, PAGE_METHOD, first, self._pass)

    def _pass(self, page: Message) -> Parsed[T]:
        self._left -= len(page["documents"]) + len(page["folders"])
        self.revision = int(page["revision"])
        self.indexes.update(page["plan"]["indexes"])
        self.keys_read += int(page["plan"]["keys_read"])
        age = age_of(page.get("stale"))
        self.age = None if age is None or self.age is None else max(age, self.age)
        self.missing_partitions.update(page.get("missing_partitions", ()))
        self.undecided_keys.update(page.get("undecided_keys", ()))
        is_more = page["next_page"] and self._left > 0
        changes = {"page": page["next_page"], "limit": min(self._left, self._page_keys)} if is_more else None
        return self._items_of(page), changes


class Matches(Listing[Entry]):
    """The result of a find."""


def entries_of(page: Message) -> list[Entry]:
    return [entry_of(document["key"], document) for document in page["documents"]]


def names_of(page: Message, reverse: bool) -> list[str]:
    """Returns the keys and the folders in one order. That of code points is the order of their UTF-8 bytes."""
    keys = [document["key"] for document in page["documents"]]
    return sorted(keys + page["folders"], reverse=reverse) if page["folders"] else keys


async def read_page(transport: Transport, request: Message) -> Page:
    page = await transport.call(PAGE_METHOD, request)
    missing, undecided = frozenset(page.get("missing_partitions", ())), frozenset(page.get("undecided_keys", ()))
    token, age = page["next_page"] or None, age_of(page.get("stale"))
    return Page(entries_of(page), page["folders"], token, int(page["revision"]), age, missing, undecided)


async def count_keys(transport: Transport, request: Message) -> Count:
    parts = Listing(transport, {**request, "shows": "SHOWS_COUNT"}, None, lambda page: [int(page["count"])])
    count = Count(sum([part async for part in parts]))
    count.age = parts.age
    count.missing_partitions, count.undecided_keys = parts.missing_partitions, parts.undecided_keys
    return count


async def measure_keys(transport: Transport, request: Message) -> Usage:
    parts = Listing(transport, {**request, "usage": True}, None, lambda page: page["usage"], PAGE_FOLDERS_MAX)
    sizes: dict[str, Size] = {}
    async for part in parts:
        earlier = sizes.get(part["folder"], Size())
        sizes[part["folder"]] = Size(earlier.keys + int(part["keys"]), earlier.bytes + int(part["bytes"]))
    total = Size(sum(size.keys for size in sizes.values()), sum(size.bytes for size in sizes.values()))
    folders = {name: size for name, size in sizes.items() if name}
    return Usage(total, folders, parts.age, frozenset(parts.missing_partitions), frozenset(parts.undecided_keys))


async def read_ttl(transport: Transport, method: str, request: Message) -> float | None:
    try:
        return ttl_of(await transport.call(method, {**request, "omit_value": True}))
    except RejectedError as error:
        if error.code != NODE_TOO_OLD:
            raise
        return ttl_of(await transport.call(method, request))


def up_to_exact_key(keys: list[str], fix: str) -> list[str]:
    """Cuts a page where the next one can start. A node returns a key that is not UTF-8 with replacements."""
    while keys and "\ufffd" in keys[-1]:
        keys = keys[:-1]
    if not keys:
        cause = "a whole page has only keys that are not UTF-8"
        raise RejectedError("KV-REQ-001", "the listing cannot continue", cause, fix)
    return keys
