"""What a transaction's function sees of the plain keys or of a collection.

Writes wait in the client until the commit, so they cost no round trip of their own.
"""

import abc
import copy
from collections.abc import Generator, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

from ._log import VALUE_OMITTED, Turn, error_code
from ._operation import Operation, Patch
from ._transport import Transport
from ._values import Value
from ._wire import Message, key_list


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

    def put(self, key: str, value: object, *, ttl: float | None = None, keep_ttl: bool = False) -> Buffered:
        """Writes a key at the commit. It expires `ttl` after that, or with `keep_ttl` when it would have anyway."""
        return self._overwrite(Operation.put(key, value, ttl=ttl, keep_ttl=keep_ttl))

    def delete(self, key: str) -> Buffered:
        """Deletes a key at the commit."""
        return self._overwrite(Operation.delete(key))

    def patch(self, key: str, patch: Patch) -> Buffered:
        """Like `KeySpace.patch`, at the commit. The transaction raises its error."""
        return self._update(Operation.patch(key, patch))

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
        # A patch stays, because it may fail. So does a write whose TTL this one keeps.
        if earlier and earlier[-1]._overwrites and (not operation._keeps_ttl or earlier[-1]._keeps_ttl):
            earlier.pop()
        earlier.append(operation)
        return Buffered()

    def _all_operations(self) -> Sequence[Operation]:
        return self._listed or [operation for of_key in self._operations.values() for operation in of_key]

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
        return self._has_operations or bool(self._reads)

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
    async def _patched(self, key: str) -> Any:
        """Returns the value of a key that has been read, after its operations."""


def _decode(result: Message) -> Any:
    ((kind, fields),) = result.items()
    return fields["existed"] if kind == "delete" else fields.get("value")
