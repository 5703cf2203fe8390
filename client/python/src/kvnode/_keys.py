"""What plain keys and collections have in common."""

import abc
import math
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from ._feed import Feed
from ._transaction import Transaction
from ._transport import Effect, Transport
from ._watch import Mirror, Watch
from ._wire import Message, Value, selection

T = TypeVar("T")
Patch = Mapping[str, object] | Sequence[Mapping[str, object]]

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
    ttl = int(found["ttl_milliseconds"]) / 1000 if "ttl_milliseconds" in found else None
    return Entry(key, found.get("value"), int(found[version_field]), ttl, int(found.get("lease", 0)) or None)


@dataclass(frozen=True)
class Index:
    """An index of one field of the documents with a prefix."""

    field: str
    prefix: str = ""


class Matches(Iterator[Entry]):
    """The result of a find, which fetches a page when it needs one. After an error, iterating again continues it.

    Attributes:
        revision: In a collection, the revision at which all pages are read.
        indexes: The fields of the indexes that were used so far.
        keys_read: How many keys the replicas have read so far.
    """

    def __init__(
        self, transport: Transport, request: Message, limit: int | None, method: str = "documents/find"
    ) -> None:
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        self.revision = 0
        self.indexes: set[str] = set()
        self.keys_read = 0
        self._transport = transport
        self._method = method
        self._request: Message | None = request
        self._left = math.inf if limit is None else limit
        self._page: deque[Message] = deque()

    def __next__(self) -> Entry:
        while not self._page:
            if self._request is None or self._left <= 0:
                raise StopIteration
            request = {**self._request, "limit": min(self._left, PAGE_KEYS)}
            page = self._transport.call(self._method, request, Effect.READ)
            self._request = {**request, "page": page["next_page"]} if page["next_page"] else None
            self._page.extend(page["documents"])
            self._left -= len(self._page)
            self.revision = int(page["revision"])
            self.indexes.update(page["plan"]["indexes"])
            self.keys_read += int(page["plan"]["keys_read"])
        document = self._page.popleft()
        return entry_of(document["key"], document)


class KeySpace(abc.ABC):
    """The operations on the plain keys of a `Client`, or on the keys of a `Collection`.

    Keys are strings. A value is None, a bool, int, float, str or bytes, or a list or dict of values.
    Times are in seconds. Every operation is linearizable, unless it says otherwise.
    """

    def __init__(self, transport: Transport, collection: str) -> None:
        self._transport = transport
        # Empty for the plain keys.
        self._collection = collection

    @abc.abstractmethod
    def entry(self, key: str) -> Entry | None:
        """Returns a key's value with its version, or None if the key does not exist."""

    def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""
        entry = self.entry(key)
        return default if entry is None else entry.value

    @abc.abstractmethod
    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: float | None = None,
        if_version: int | None = None,
        if_absent: bool = False,
    ) -> int:
        """Writes a key, which expires after `ttl`, and returns its version.

        Raises:
            ConflictError: The key does not have the version `if_version`, or exists in spite of `if_absent`.
        """

    @abc.abstractmethod
    def delete(self, key: str, *, if_version: int | None = None) -> bool:
        """Deletes a key, and returns whether it existed."""

    def patch(self, key: str, patch: Patch, *, if_version: int | None = None) -> int:
        """Changes a part of a document, and returns its version.

        A dict is a JSON Merge Patch, which removes the members that are None and creates a missing key.
        A list is a JSON Patch, which raises `ConflictError` if a "test" fails.
        """
        return self._patch(key, patch_field(patch), if_version)

    @abc.abstractmethod
    def _patch(self, key: str, patch: Message, if_version: int | None) -> int: ...

    @abc.abstractmethod
    def incr(self, key: str, by: float = 1) -> Any:
        """Adds to a number, and returns the sum. A missing key counts as zero.

        For a plain key it returns None in the rare case that the ring has applied the addition, but lost the sum.
        """

    def update_list(self, key: str, *, add: Iterable[object] = (), remove: Iterable[object] = ()) -> int:
        """Prepends `add` to a list, removes the first occurrence of each of `remove`, and returns the version.

        A missing key counts as the empty list.
        """
        return self._update_list(key, list_change(add, remove))

    @abc.abstractmethod
    def _update_list(self, key: str, change: Message) -> int: ...

    @abc.abstractmethod
    def ls(self, prefix: str = "") -> Iterator[str]:
        """Returns the keys with a prefix, in the order of their UTF-8 bytes. It pages as `find` does."""

    def find(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int | None = None,
    ) -> Matches:
        """Returns the entries with a prefix whose documents match an expression, in the order of their keys.

        Pass all text from users in `params`: `find("user/", "city == $city and age >= 30", {"city": city})`.
        A collection is read at one revision. Over plain keys, a key that matches throughout is returned, but the
        result is no snapshot.
        """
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
    ) -> Watch:
        """Returns the changes of the keys with a prefix from now on, or from the `position` of an earlier watch.

        `with_values` puts the current values first. A key that stops matching `where` is reported as deleted.
        A collection delivers every change once and in order. For plain keys, a watch may skip intermediate values
        or repeat a state, and different keys have no common order.
        """
        if with_values and position is not None:
            raise ValueError("pass either with_values or position")
        if position == "":
            raise ValueError("the position is empty")
        return Watch(self._feed(prefix, selection(where, params), with_values, position))

    def mirror(self, prefix: str = "", where: str | None = None, params: Mapping[str, object] | None = None) -> Mirror:
        """Loads the keys with a prefix into a local mapping, which then follows their changes."""
        selected = selection(where, params)
        return Mirror(lambda: self._feed(prefix, selected, True, None))

    @abc.abstractmethod
    def _feed(self, prefix: str, selected: Message, with_values: bool, position: str | None) -> Feed: ...

    @abc.abstractmethod
    def transaction(self, body: Callable[[Transaction], T], *, timeout: float = 30) -> T:
        """Calls `body`, commits its reads and writes atomically, and returns its result.

        After a conflict it calls `body` again, for up to `timeout`, so that should have no other side effects.
        If `body` raises an exception, nothing is written. The caller gets it only if the reads were consistent,
        except for `KeyboardInterrupt` and `SystemExit`, which end the transaction at once.
        """

    def add_index(self, field: str, prefix: str = "") -> None:
        """Defines an index, such as one of "spec.replicas". It makes `find` faster, and never changes its result."""
        index = {"collection": self._collection, "prefix": prefix, "field": field}
        self._transport.call("documents/add_index", {"index": index}, Effect.IDEMPOTENT)

    def remove_index(self, field: str, prefix: str = "") -> None:
        """Removes an index, if it exists."""
        index = {"collection": self._collection, "prefix": prefix, "field": field}
        self._transport.call("documents/remove_index", {"index": index}, Effect.IDEMPOTENT)

    def indexes(self) -> list[Index]:
        """Returns the indexes of these keys."""
        indexes = self._transport.call("documents/list_indexes", {}, Effect.READ)["indexes"]
        return [Index(index["field"], index["prefix"]) for index in indexes if index["collection"] == self._collection]


def list_keys(transport: Transport, method: str, request: Message) -> Iterator[str]:
    while True:
        page = transport.call(method, request, Effect.READ)
        yield from (listed["key"] for listed in page["keys"])
        if not page["is_more"]:
            return
        request["after"] = page["keys"][-1]["key"]


def check_condition(if_version: int | None, if_absent: bool) -> None:
    if if_version is not None and if_absent:
        raise ValueError("pass either if_version or if_absent")
    if if_version is not None and if_version < 1:
        raise ValueError("a version is at least 1; use if_absent=True for a key that must not exist")


def patch_field(patch: Patch) -> Message:
    if not isinstance(patch, (Mapping, list, tuple)):
        raise TypeError(f"a patch is a dict or a list of operations, not {type(patch).__name__}")
    return {"merge_patch" if isinstance(patch, Mapping) else "json_patch": Value(patch)}


def list_change(add: Iterable[object], remove: Iterable[object]) -> Message:
    if any(isinstance(elements, (str, bytes, Mapping)) for elements in (add, remove)):
        raise TypeError("add and remove take a list of elements, such as [element]")
    return {"add": list(map(Value, add)), "remove": list(map(Value, remove))}
