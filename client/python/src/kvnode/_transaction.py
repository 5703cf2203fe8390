"""What a transaction's function sees of the plain keys or of a collection.

Writes wait in the client until the commit, so they cost no round trip of their own.
"""

import abc
import copy
import math
from collections.abc import Generator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ._listing import PAGE_KEYS, up_to_exact_key
from ._log import OPERATIONS_PER_CALL_MAX, VALUE_OMITTED, Turn, error_code
from ._operation import Operation, Patch
from ._transport import Transport
from ._values import Value
from ._wire import Message, key_list, selection


@dataclass(frozen=True)
class Forecast:
    """What an attempt expects to do, because the last one did.

    Attributes:
        prefixes: Those that it has listed or counted in its collection.
        commit_bytes: The size of the commit, or None if the attempt has written nothing.
        reads_together: Whether to read the plain keys in one state. An attempt that only does that cannot conflict.
    """

    plain_keys: Sequence[str] = ()
    item_keys: Sequence[str] = ()
    prefixes: Sequence[str] = ()
    commit_bytes: int | None = None
    reads_together: bool = False


class Buffered:
    """The result of a write that waits for the commit. Awaiting it is allowed, and does nothing."""

    def __await__(self) -> Generator[None, None, None]:
        yield from ()


class Transaction(abc.ABC):
    """One attempt of a transaction; see `KeySpace.transaction`. Its reads see its own writes."""

    def __init__(self, transport: Transport, turn: Turn) -> None:
        self._transport = transport
        self._turn = turn
        # In both, None stands for a key that does not exist.
        self._reads: dict[str, Message | None] = {}
        self._writes: dict[str, Value | None] = {}
        # The keys among the reads that the attempt depends on. The others were only expected.
        self._used: dict[str, None] = {}
        self._operations: dict[str, list[Operation]] = {}
        # The operations of `commit`, which has no function and returns their results.
        self._listed: Sequence[Operation] = ()
        # The results of the operations that went into the log before the commit.
        self._prepared: Sequence[Message] = ()
        self._has_ended = False
        # Each read builds on the log or the revision of the previous one, so concurrent ones take turns.
        self._reading = transport.runtime.mutex()

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""
        return (await self.get_many([key], default))[0]

    async def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Like `get` for each key, in their order. Up to 1000 keys take one call."""
        keys = key_list(keys)
        async with self._reading:
            self._check_open()
            await self._fetch([key for key in keys if key not in self._writes])
            return [await self._value(key, default) for key in keys]

    async def _fetch(self, keys: Sequence[str]) -> None:
        if unread := [key for key in dict.fromkeys(keys) if key not in self._reads]:
            self._reads.update(await self._read(unread))
        self._used.update(dict.fromkeys(keys))

    async def _value(self, key: str, default: Any) -> Any:
        if key in self._writes:
            written = self._writes[key]
            return default if written is None else written.decode()
        if key in self._operations:
            return await self._patched(key)
        found = self._reads[key]
        return default if found is None else copy.deepcopy(found["value"])

    async def ls(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        after: str = "",
        before: str = "",
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[str]:
        """Returns the keys with a prefix, in order. The arguments are those of `KeySpace.ls`.

        The function runs again if another client adds, changes or deletes a key of that range before the commit. If the
        listing has ended at `limit`, later keys do not matter.
        """
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        keys: list[str] = []
        while page_keys := min((math.inf if limit is None else limit) - len(keys), PAGE_KEYS):
            wanted = _range(prefix, keys[-1] if keys else after, before, reverse) | selection(where, params)
            page = await self._page({**wanted, "limit": page_keys, "keys_only": True})
            listed = [item["key"] for item in page["items"]]
            if not page["is_more"] or len(keys) + len(listed) == limit:
                return keys + listed
            keys += up_to_exact_key(listed, "list them outside a transaction")
        return keys

    async def count(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        after: str = "",
        before: str = "",
        reverse: bool = False,
    ) -> int:
        """Returns the number of keys that `ls` would. The function runs again if that changes before the commit.

        For plain keys, or with `where`, it does after any write in that range.
        """
        wanted = _range(prefix, after, before, reverse) | selection(where, params)
        return int((await self._page({**wanted, "count_only": True}))["count"])

    async def _page(self, wanted: Message) -> Message:
        async with self._reading:
            self._check_open()
            writes = [each for key, of_key in self._operations.items() if _covers(wanted, key) for each in of_key]
            return await self._read_range(wanted, writes)

    def put(self, key: str, value: object, *, ttl: float | None = None, keep_ttl: bool = False) -> Buffered:
        """Writes a key at the commit. It expires `ttl` after that, or with `keep_ttl` when it would have anyway."""
        return self._overwrite(Operation.put(key, value, ttl=ttl, keep_ttl=keep_ttl))

    def delete(self, key: str) -> Buffered:
        """Deletes a key at the commit."""
        return self._overwrite(Operation.delete(key))

    def patch(self, key: str, patch: Patch) -> Buffered:
        """Like `KeySpace.patch`, at the commit. The transaction raises its error."""
        return self._update(Operation.patch(key, patch))

    def incr(self, key: str, by: float = 1) -> Buffered:
        """Adds to a number at the commit. A missing key counts as zero, and a TTL keeps running.

        It reads nothing, so other writes of the key cause no conflict unless the function also reads or lists it.
        The transaction raises the error for a value that is no number.
        """
        self._check_open()
        earlier = self._operations.get(key)
        # A partition computes only one change of a key, so two additions of integers become one.
        if earlier and earlier[-1]._adds and type(by) is type(last := earlier[-1]._fields["by"].decode()) is int:
            earlier[-1] = Operation.incr(key, last + by)
            return Buffered()
        return self._update(Operation.incr(key, by))

    def _update(self, operation: Operation) -> Buffered:
        """Adds a write whose value only a node can compute."""
        self._check_open()
        self._writes.pop(operation._key, None)
        self._operations.setdefault(operation._key, []).append(operation)
        return Buffered()

    def _overwrite(self, operation: Operation) -> Buffered:
        self._check_open()
        self._writes[operation._key] = operation._fields.get("value")
        earlier = self._operations.setdefault(operation._key, [])
        while earlier and earlier[-1]._adds:
            earlier.pop()
        # A patch stays, because it may fail. So does a write whose TTL this one keeps.
        if earlier and earlier[-1]._overwrites and (not operation._keeps_ttl or earlier[-1]._keeps_ttl):
            earlier.pop()
        earlier.append(operation)
        return Buffered()

    def _all_operations(self) -> Sequence[Operation]:
        return self._listed or [operation for of_key in self._operations.values() for operation in of_key]

    def _split_off_additions(self) -> tuple[Sequence[Operation], list[Operation]]:
        """Returns the operations that may go into the log, and the additions whose keys it would have to read."""
        others: list[Operation] = []
        additions: list[Operation] = []
        for of_key in self._operations.values():
            fits = len(additions) + len(of_key) <= OPERATIONS_PER_CALL_MAX
            (additions if fits and all(operation._adds for operation in of_key) else others).extend(of_key)
        return self._listed or others, additions

    def _results(self, committed: Sequence[Message]) -> list[Any] | None:
        """Returns what `commit` reports for its operations."""
        found = self._prepared or committed
        if len(found) != len(self._listed) or any(error_code(result) == VALUE_OMITTED for result in found):
            return None
        return [_decode(result) for result in found]

    @property
    def _has_operations(self) -> bool:
        return bool(self._operations or self._listed)

    @property
    def _is_used(self) -> bool:
        return self._has_operations or bool(self._reads) or self._has_read

    @property
    @abc.abstractmethod
    def _has_read(self) -> bool:
        """Whether the attempt depends on a key or a range."""

    async def _end(self) -> None:
        """Refuses further use, and waits for a read that the function has left running."""
        self._has_ended = True
        async with self._reading:
            pass

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction has ended; use it only inside its function")

    @abc.abstractmethod
    async def _read(self, keys: list[str]) -> dict[str, Message | None]:
        """Returns at least these keys."""

    @abc.abstractmethod
    async def _read_range(self, wanted: Message, writes: Sequence[Operation]) -> Message:
        """Lists one page or counts, as after these writes of keys in the range."""

    @abc.abstractmethod
    async def _patched(self, key: str) -> Any:
        """Returns the value of a key that has been read, after its operations."""


def _range(prefix: str, after: str, before: str, reverse: bool) -> Message:
    """Leaves out the unused options, which a node of 0.9 would refuse."""
    options = {"before": before, "reverse": reverse}
    return {"prefix": prefix, "after": after, **{name: option for name, option in options.items() if option}}


def _covers(wanted: Message, key: str) -> bool:
    low, high = wanted["after"], wanted.get("before", "")
    if "reverse" in wanted:
        low, high = high, low
    return key.startswith(wanted["prefix"]) and (not low or low < key) and (not high or key < high)


def _decode(result: Message) -> Any:
    ((kind, fields),) = result.items()
    return fields["existed"] if kind == "delete" else fields.get("value")
