"""Entries, and the ways to read many of them: listings, finds, single pages and counts."""

import math
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from ._pages import Pages, Parsed
from ._transport import Effect, Transport
from ._wire import Message
from .errors import RejectedError

PAGE_METHOD = "documents/page"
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
class Page:
    """One page of a listing; see `KeySpace.page`.

    Attributes:
        entries: The keys that are in no folder. With `keys_only`, their values are None.
        folders: The folders, each with the prefix at its start and the delimiter at its end.
        next_token: The `token` of the next page, or None if this is the last.
        revision: In a collection, the revision at which all pages are read.
    """

    entries: list[Entry]
    folders: list[str]
    next_token: str | None
    revision: int = 0


class Matches(Pages[Entry]):
    """The result of a find, which fetches a page when it needs one. After an error, iterating again continues it.

    Attributes:
        revision: In a collection, the revision at which all pages are read.
        indexes: The fields of the indexes that were used so far.
        keys_read: How many keys the replicas have read so far.
    """

    revision: int
    indexes: set[str]
    keys_read: int

    def __init__(self, transport: Transport, request: Message, limit: int | None) -> None:
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        self.revision = 0
        self.indexes = set()
        self.keys_read = 0
        self._left = math.inf if limit is None else limit
        first = {**request, "limit": min(self._left, PAGE_KEYS)} if self._left else None
        super().__init__(transport, PAGE_METHOD, first, self._entries)

    def _entries(self, page: Message) -> Parsed[Entry]:
        entries = [entry_of(document["key"], document) for document in page["documents"]]
        self._left -= len(entries)
        self.revision = int(page["revision"])
        self.indexes.update(page["plan"]["indexes"])
        self.keys_read += int(page["plan"]["keys_read"])
        is_more = page["next_page"] and self._left > 0
        return entries, {"page": page["next_page"], "limit": min(self._left, PAGE_KEYS)} if is_more else None


async def read_page(transport: Transport, request: Message, limit: int, token: str | None, keys_only: bool) -> Page:
    if limit < 1:
        raise ValueError("limit must be at least 1")
    request = {**request, "limit": limit, "page": token or "", "shows": "SHOWS_KEYS" if keys_only else "SHOWS_ALL"}
    page = await transport.call(PAGE_METHOD, request, Effect.READ)
    entries = [entry_of(document["key"], document) for document in page["documents"]]
    return Page(entries, page["folders"], page["next_page"] or None, int(page["revision"]))


async def count_keys(transport: Transport, request: Message) -> int:
    total, request = 0, {**request, "shows": "SHOWS_COUNT"}
    while True:
        part = await transport.call(PAGE_METHOD, request, Effect.READ)
        total += int(part["count"])
        if not part["next_page"]:
            return total
        request = {**request, "page": part["next_page"]}


def list_keys(transport: Transport, request: Message) -> AsyncIterator[str]:
    return Pages(transport, PAGE_METHOD, {**request, "shows": "SHOWS_KEYS", "limit": PAGE_KEYS}, _found_keys)


def _found_keys(page: Message) -> Parsed[str]:
    keys = [document["key"] for document in page["documents"]]
    return keys, {"page": page["next_page"]} if page["next_page"] else None


def listed_keys(page: Message) -> Parsed[str]:
    keys = [listed["key"] for listed in page["keys"]]
    return keys, {"after": keys[-1]} if page["is_more"] else None


def up_to_exact_key(keys: list[str], fix: str) -> list[str]:
    """Cuts a page where the next one can start. A node returns a key that is not UTF-8 with replacements."""
    while keys and "\ufffd" in keys[-1]:
        keys = keys[:-1]
    if not keys:
        cause = "a whole page has only keys that are not UTF-8"
        raise RejectedError("KV-REQ-001", "the listing cannot continue", cause, fix)
    return keys
