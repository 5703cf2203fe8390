"""Optimistic transactions. Writes wait in the client until the commit, so they cost no round trip of their own.

Invariants:
1. The body runs again only if its last commit was certainly not applied.
2. What the body returns or raises reaches the caller only if its reads have held at one instant.
"""

import abc
import copy
import inspect
import time
from collections.abc import Awaitable, Callable, Generator, Iterable
from typing import Any, TypeVar, cast

from . import _wire
from ._lease import Lease, check_expiry, grant, put_keeping_lease, revoke_unused
from ._runtime import Runtime
from ._transport import Effect, Transport, jittered
from ._wire import Message, Value, check_keep_ttl, key_list
from .errors import ConflictError, Error, NotAppliedError, OutcomeUnknownError, UnavailableError

T = TypeVar("T")
Attempt = TypeVar("Attempt", bound="Transaction")

# The pause after the first conflict. It grows linearly with the number of conflicts.
CONFLICT_PAUSE_S = 0.003


class Buffered:
    """The result of a write that waits for the commit. Awaiting it is allowed, and does nothing."""

    def __await__(self) -> Generator[None, None, None]:
        yield from ()


class Transaction(abc.ABC):
    """The asynchronous form of `kvnode.Transaction`."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        # In both, None stands for a key that does not exist.
        self._reads: dict[str, Message | None] = {}
        self._writes: dict[str, Value | None] = {}
        self._has_ended = False
        # Each read builds on the log or the revision of the previous one, so concurrent ones take turns.
        self._reading = transport.runtime.mutex()

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""
        return (await self.get_many([key], default))[0]

    async def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Like `get` for each key, in their order. Up to 1000 plain keys take one call."""
        keys = key_list(keys)
        async with self._reading:
            self._check_open()
            if unread := [key for key in dict.fromkeys(keys) if key not in self._writes and key not in self._reads]:
                self._reads.update(await self._read(unread))
            return [await self._value(key, default) for key in keys]

    async def _value(self, key: str, default: Any) -> Any:
        if key in self._writes:
            written = self._writes[key]
            return default if written is None else written.decode()
        found = self._reads[key]
        return default if found is None else copy.deepcopy(found["value"])

    def put(self, key: str, value: object) -> Buffered:
        """Writes a key at the commit, without a TTL or lease."""
        self._check_open()
        self._writes[key] = Value(value)
        return Buffered()

    def delete(self, key: str) -> Buffered:
        """Deletes a key at the commit."""
        self._check_open()
        self._writes[key] = None
        return Buffered()

    async def _end(self) -> None:
        """Refuses further use, and waits for a read that the function has left running."""
        self._has_ended = True
        async with self._reading:
            pass

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction has ended; use it only inside its function")

    @abc.abstractmethod
    async def _read(self, keys: list[str]) -> dict[str, Message | None]: ...

    @abc.abstractmethod
    async def _validate(self) -> None:
        """Raises `ConflictError` unless the reads have held at one instant. It commits nothing."""

    @abc.abstractmethod
    async def _commit(self) -> None: ...

    @abc.abstractmethod
    def _next_attempt(self) -> "Transaction": ...


def reads_have_changed() -> ConflictError:
    return _wire.not_committed("other clients changed the keys that it read")


def _is_conflict(error: BaseException) -> bool:
    return isinstance(error, ConflictError) and error.code == _wire.TRANSACTION_CONFLICT


async def retry(runtime: Runtime, attempt: Callable[[int], Awaitable[T]], timeout_s: float) -> T:
    """Calls `attempt` with the number of conflicts so far, until it has no conflict."""
    deadline = time.monotonic() + timeout_s
    conflicts = 0
    while True:
        try:
            return await attempt(conflicts)
        except ConflictError as error:
            conflicts += 1
            pause_s = jittered(CONFLICT_PAUSE_S * min(conflicts, 16))
            if not _is_conflict(error) or time.monotonic() + pause_s >= deadline:
                raise
        await runtime.sleep(pause_s)


async def run(transaction: Attempt, body: Callable[[Attempt], Awaitable[T]], timeout_s: float) -> T:
    """Runs this attempt, and further ones until one commits."""

    async def attempt(conflicts: int) -> T:
        nonlocal transaction
        if conflicts:
            transaction = cast(Attempt, transaction._next_attempt())
        is_committing = False
        try:
            running = body(transaction)
            if isinstance(running, Buffered) or not inspect.isawaitable(running):
                raise TypeError("the body of a transaction of kvnode.aio must be an async function")
            result = await running
            await transaction._end()
            is_committing = True
            await transaction._commit()
            return result
        except Exception as error:
            # An exception from a signal handler can interrupt a commit that is applied, which must not be retried.
            is_unknown = isinstance(error, OutcomeUnknownError) or (is_committing and not isinstance(error, Error))
            if not (is_unknown or _is_conflict(error) or isinstance(error, UnavailableError)):
                await transaction._end()
                await transaction._validate()
            raise
        finally:
            transaction._has_ended = True

    return await retry(transaction._transport.runtime, attempt, timeout_s)


class CollectionTransaction(Transaction):
    """A transaction in a collection: reads at one revision, and one edit on the condition that they still hold."""

    def __init__(self, transport: Transport, collection: str, fence: tuple[str, int] | None) -> None:
        super().__init__(transport)
        self._collection = collection
        # The key and the token of a lock that must be held.
        self._fence = fence
        self._revision = 0
        # The TTL and the lease of each key's last put. A key that is missing here keeps its lease.
        self._expiries: dict[str, tuple[float | None, Lease | None]] = {}

    def put(
        self, key: str, value: object, *, ttl: float | None = None, lease: Lease | None = None, keep_ttl: bool = False
    ) -> Buffered:
        """Like `kvnode.CollectionTransaction.put`."""
        check_expiry(self._collection, ttl, lease)
        check_keep_ttl(keep_ttl, ttl, lease)
        super().put(key, value)
        if not keep_ttl:
            self._expiries[key] = ttl, lease
        return Buffered()

    def delete(self, key: str) -> Buffered:
        super().delete(key)
        self._expiries[key] = None, None
        return Buffered()

    def _next_attempt(self) -> "CollectionTransaction":
        return CollectionTransaction(self._transport, self._collection, self._fence)

    async def _validate(self) -> None:
        """All reads have one revision."""

    async def _read(self, keys: list[str]) -> dict[str, Message | None]:
        return {key: await self._read_key(key) for key in keys}

    async def _read_key(self, key: str) -> Message | None:
        request = {"collection": self._collection, "span": {"key": key}, "revision": self._revision}
        page = await self._transport.call("collections/range", request, Effect.READ)
        self._revision = self._revision or int(page["revision"])
        return next(iter(page["items"]), None)

    async def _commit(self) -> None:
        if not self._writes and self._fence is None:
            return
        # The keys with the same TTL share a new lease.
        granted: dict[float, int] = {}
        try:
            await self._edit([await self._operation(key, value, granted) for key, value in self._writes.items()])
        except NotAppliedError:
            for lease in granted.values():
                await revoke_unused(self._transport, self._collection, lease)
            raise

    async def _operation(self, key: str, value: Value | None, granted: dict[float, int]) -> Message:
        if value is None:
            return {"delete": {"span": {"key": key}}}
        if key not in self._expiries:
            return put_keeping_lease(key, value)
        ttl, lease = self._expiries[key]
        if ttl is None:
            return {"put": {"key": key, "value": value, "lease": 0 if lease is None else lease.id}}
        if ttl not in granted:
            granted[ttl], _, _ = await grant(self._transport, self._collection, ttl)
        return {"put": {"key": key, "value": value, "lease": granted[ttl]}}

    async def _edit(self, operations: list[Message]) -> None:
        edit: Message = {
            "collection": self._collection,
            "conditions": [
                {"span": {"key": key}, "changed": 0 if item is None else item["changed"]}
                for key, item in self._reads.items()
            ],
            "then": operations,
        }
        if self._fence is not None:
            key, token = self._fence
            edit["conditions"].append({"span": {"key": key}, "created": token})
            edit["otherwise"] = [{"range": {"span": {"key": key}, "shows": "SHOWS_KEYS"}}]
        response = await self._transport.call("collections/edit", edit, Effect.WRITE if self._writes else Effect.READ)
        if response["succeeded"]:
            return
        message = "the transaction was not committed"
        if self._fence is not None and [int(i["created"]) for i in response["results"][0]["range"]["items"]] != [token]:
            cause = f"the lock with the key {key!r} is no longer held"
            raise ConflictError("KV-CON-002", message, cause, "acquire the lock again", {"key": key})
        raise reads_have_changed()
