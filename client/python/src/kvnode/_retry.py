"""Runs the attempts of a transaction until one commits. Plain, collection and mixed transactions all take this way.

Invariants:
1. The function runs again only if its last commit was certainly not applied.
2. What the function returns or raises reaches the caller only if its reads have held at one instant.
3. Once a commit may have been sent, only its denial for a conflict starts another attempt.
"""

import inspect
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, TypeVar

from . import _wire
from ._collection_transaction import CollectionTransaction
from ._commit import commit
from ._draft import Draft, Results
from ._holding import Guards, Holding
from ._lease import lease_id
from ._operation import Operation, operation_list
from ._plain_transaction import PlainTransaction
from ._transaction import Buffered
from ._transport import Transport, jittered
from .errors import ConflictError, Error, NotAppliedError, OutcomeUnknownError, RejectedError, UnavailableError

T = TypeVar("T")

# The pause after the first conflict. It grows linearly with the number of conflicts.
CONFLICT_PAUSE_S = 0.003


class TransactionAttempt:
    """One run of a transaction's function, with its part on plain keys and its part in a collection."""

    def __init__(self, plain: PlainTransaction) -> None:
        self.plain, self.collection = plain, plain._collection
        self.results = Results()
        self._transport, self._conflicts, self._holding = plain._transport, plain._conflicts, self.collection._holding
        self._commit_bytes = 0
        self._has_failed = False

    @staticmethod
    def first(transport: Transport, holding: Holding, only_reads: bool = False) -> "TransactionAttempt":
        collection = CollectionTransaction(transport, 0, holding)
        return TransactionAttempt(PlainTransaction(transport, 0, collection, (), only_reads and not holding))

    def following(self) -> "TransactionAttempt":
        conflicts = self._conflicts + 1
        has_written = self.plain._has_operations or self.collection._has_operations
        commit_bytes = self._commit_bytes if has_written else None
        collection = CollectionTransaction(
            self._transport, conflicts, self._holding, list(self.collection._used), commit_bytes
        )
        # An attempt that only reads plain keys cannot conflict if it reads one state.
        together = (self._has_failed or not has_written) and not self._uses_collection
        return TransactionAttempt(
            PlainTransaction(self._transport, conflicts, collection, list(self.plain._used), together)
        )

    @property
    def _uses_collection(self) -> bool:
        return self.collection._is_used or bool(self._holding)

    async def run(self, body: Callable[["TransactionAttempt"], Awaitable[T]], deadline: float) -> T:
        try:
            result, draft = await self._run_function(body, deadline)
            if draft is not None:
                await self._commit(draft)
        except Exception as error:
            if isinstance(error, NotAppliedError):
                await self.collection._revoke_granted()
            await self.collection._release()
            raise
        finally:
            self.plain._has_ended = self.collection._has_ended = True
        await self.collection._release()
        return result

    async def _run_function(
        self, body: Callable[["TransactionAttempt"], Awaitable[T]], deadline: float
    ) -> tuple[T, Draft | None]:
        """Does all that precedes the commit."""
        has_returned = False
        try:
            running = body(self)
            if isinstance(running, Buffered) or not inspect.isawaitable(running):
                raise TypeError("the body of a transaction of kvnode.aio must be an async function")
            result = await running
            await self._end()
            has_returned = True
            return result, await self._draft(deadline)
        except Exception as error:
            # After the function, an exception that is no Error comes from a signal handler, and ends the transaction.
            is_interruption = has_returned and not isinstance(error, Error)
            if not (
                is_interruption or _is_conflict(error) or isinstance(error, (OutcomeUnknownError, UnavailableError))
            ):
                await self._end()
                await self._validate_failed(deadline)
            raise

    async def _end(self) -> None:
        await self.plain._end()
        await self.collection._end()

    async def _draft(self, deadline: float) -> Draft | None:
        """Returns what to commit, or ends an attempt that needs no commit."""
        plain, collection = self.plain, self.collection
        if not self._uses_collection and not plain._has_operations:
            await plain._validate_read_only()
            return None
        if not plain._is_used and not collection._has_operations and not self._holding.leases:
            await collection._check_locks()
            return None
        if self._holding and not collection._name:
            message, cause = "a lease in holding has no collection", "it is an ID, and the transaction uses none"
            raise RejectedError("KV-REQ-001", message, cause, "pass holding=kv.collection(name).lease_by_id(id)")
        draft = Draft(self._conflicts, deadline, self._holding)
        if plain._is_used:
            await plain._add_reads(draft, is_mixed=self._uses_collection)
            await plain._add_writes(draft)
        if self._uses_collection:
            # Combining the writes of a key may read it.
            await collection._add_writes(draft)
            collection._add_reads(draft)
        return draft

    async def _commit(self, draft: Draft) -> None:
        try:
            self.results = await commit(self._transport, draft)
        finally:
            self._commit_bytes = draft.size_bytes

    async def _validate_failed(self, deadline: float) -> None:
        """Raises `ConflictError` unless the reads have held at one instant. Those of a collection alone always have."""
        self._has_failed = True
        if self.plain._is_used and self.collection._used:
            draft = Draft(self._conflicts, deadline, Holding(None, self.collection._name))
            await self.plain._add_reads(draft, is_mixed=True)
            self.collection._add_reads(draft)
            await commit(self._transport, draft)
        else:
            await self.plain._validate_failed()


def _is_conflict(error: BaseException) -> bool:
    return isinstance(error, ConflictError) and error.code == _wire.TRANSACTION_CONFLICT


async def _until_committed(
    attempt: TransactionAttempt, body: Callable[[TransactionAttempt], Awaitable[T]], timeout_s: float
) -> tuple[T, TransactionAttempt]:
    """Returns the result of the function, and the attempt that has committed."""
    deadline = time.monotonic() + timeout_s
    while True:
        try:
            return await attempt.run(body, deadline), attempt
        except ConflictError as error:
            pause_s = jittered(CONFLICT_PAUSE_S * min(attempt._conflicts + 1, 16))
            if not _is_conflict(error) or time.monotonic() + pause_s >= deadline:
                raise
        await attempt._transport.runtime.sleep(pause_s)
        attempt = attempt.following()


def _part(attempt: TransactionAttempt, collection: str) -> PlainTransaction | CollectionTransaction:
    return attempt.collection if collection else attempt.plain


async def run_function(
    transport: Transport,
    collection: str,
    body: Callable[[Any], Awaitable[T]],
    timeout_s: float,
    guards: Guards = None,
    only_reads: bool = False,
) -> T:
    """Runs a function that gets the part in a collection, or with an empty name, the part on plain keys."""
    first = TransactionAttempt.first(transport, Holding(guards, collection), only_reads)
    return (await _until_committed(first, lambda attempt: body(_part(attempt, collection)), timeout_s))[0]


async def run_operations(
    transport: Transport, collection: str, operations: Iterable[Operation], timeout_s: float, guards: Guards
) -> list[Any] | None:
    """Runs operations that are known in advance, and returns their results if it has all of them."""
    listed = operation_list(operations)
    if not any(operation._is_write for operation in listed):
        keys = [operation._key for operation in listed]
        values: list[Any] = await run_function(
            transport, collection, lambda tx: tx.get_many(keys), timeout_s, guards, only_reads=True
        )
        return values
    for operation in listed:
        if collection:
            lease_id(collection, operation._lease)
        elif operation._lease is not None:
            raise ValueError("a plain key cannot have a lease; pass a ttl, or put the key in the lease's collection")

    async def body(attempt: TransactionAttempt) -> None:
        _part(attempt, collection)._listed = listed

    _, committed = await _until_committed(
        TransactionAttempt.first(transport, Holding(guards, collection)), body, timeout_s
    )
    return _part(committed, collection)._results(committed.results)
