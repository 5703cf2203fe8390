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
from ._commit import Draft, commit
from ._holding import Guards, Holding
from ._log import Turn
from ._operation import Operation, operation_list
from ._plain_transaction import PlainTransaction
from ._transaction import Buffered, Forecast
from ._transport import Transport, jittered
from ._wire import Message
from .errors import ConflictError, Error, OutcomeUnknownError, RejectedError, UnavailableError

T = TypeVar("T")

# The pause after the first conflict. It grows linearly with the number of conflicts.
CONFLICT_PAUSE_S = 0.003


class TransactionAttempt:
    """One run of a transaction's function, with its part on plain keys and its part in a collection."""

    def __init__(self, transport: Transport, holding: Holding, turn: Turn, forecast: Forecast) -> None:
        self.collection = CollectionTransaction(transport, turn, holding, forecast)
        self.plain = PlainTransaction(transport, turn, self.collection, forecast.plain_keys, forecast.reads_together)
        self.results: list[Message] = []
        self._transport, self._holding, self._turn, self._forecast = transport, holding, turn, forecast
        self._commit_bytes, self._began = 0, time.monotonic()
        self._has_returned = self._has_failed = False

    def following(self, place: int) -> "TransactionAttempt":
        turn = Turn(self._turn.deadline, self._turn.conflicts + 1, place, self._turn.last_run_s)
        forecast = self._forecast
        # A function that a conflict has cut short, as in the queue for its keys, shows nothing new about itself.
        if self._has_returned or self._has_failed or not self._turn.conflicts:
            has_written = self.plain._has_operations or self.collection._has_operations
            # A mixed run without writes may have waited behind the writes that its own turn delays.
            is_mixed_reader = self._uses_collection and self.plain._is_used and not has_written
            turn.last_run_s = 0.0 if is_mixed_reader else time.monotonic() - self._began
            forecast = Forecast(
                list(self.plain._used),
                list(self.collection._used),
                list(self.collection._prefixes),
                self._commit_bytes if has_written else None,
                (self._has_failed or not has_written) and not self._uses_collection and not self.plain._log.has_ranges,
            )
        return TransactionAttempt(self._transport, self._holding, turn, forecast)

    @property
    def _uses_collection(self) -> bool:
        return self.collection._is_used or bool(self._holding)

    async def run(self, body: Callable[["TransactionAttempt"], Awaitable[T]]) -> T:
        try:
            result, draft = await self._run_function(body)
            if draft is not None:
                await self._commit(draft)
        except Exception:
            await self.collection._release()
            raise
        finally:
            self.plain._has_ended = self.collection._has_ended = True
        await self.collection._release()
        return result

    async def _run_function(self, body: Callable[["TransactionAttempt"], Awaitable[T]]) -> tuple[T, Draft | None]:
        """Does all that precedes the commit."""
        try:
            running = body(self)
            if isinstance(running, Buffered) or not inspect.isawaitable(running):
                raise TypeError("the body of a transaction of kvnode.aio must be an async function")
            result = await running
            await self._end()
            self._has_returned = True
            return result, await self._draft()
        except Exception as error:
            # After the function, an exception that is no Error comes from a signal handler, and ends the transaction.
            is_interruption = self._has_returned and not isinstance(error, Error)
            if not (
                is_interruption or _is_conflict(error) or isinstance(error, (OutcomeUnknownError, UnavailableError))
            ):
                await self._end()
                await self._validate_failed()
            raise

    async def _end(self) -> None:
        await self.plain._end()
        await self.collection._end()

    async def _draft(self) -> Draft | None:
        """Returns what to commit, or ends an attempt that needs no commit."""
        plain, collection = self.plain, self.collection
        if not self._uses_collection and not plain._has_operations:
            await plain._validate_read_only()
            return None
        # Reads of one revision need no check. A guard that was held before them and still is, was held then too.
        has_one_revision = not plain._is_used and not collection._has_operations
        if has_one_revision and not self._holding:
            return None
        if self._holding and not collection._name:
            message, cause = "a lease in holding has no collection", "it is an ID, and the transaction uses none"
            raise RejectedError("KV-REQ-001", message, cause, "pass holding=kv.collection(name).lease_by_id(id)")
        draft = Draft(self._turn, self._holding)
        if plain._is_used:
            await plain._add_reads(draft, is_mixed=self._uses_collection)
            await plain._add_writes(draft)
        if has_one_revision:
            collection._hand_over(draft)
        elif self._uses_collection:
            await collection._add_reads_and_writes(draft)
        return draft

    async def _commit(self, draft: Draft) -> None:
        try:
            self.results = await commit(self._transport, draft)
        except Error as denial:
            # The function may have made that addition only because its reads were inconsistent.
            if denial.code in _wire.ADDITION_FAILED and self.plain._has_read:
                await self._validate_failed()
            raise
        finally:
            self._commit_bytes = draft.size_bytes

    async def _validate_failed(self) -> None:
        """Raises `ConflictError` unless the reads have held at one instant. Those of a collection alone always have."""
        self._has_failed = True
        if self.plain._is_used and self.collection._has_read:
            draft = Draft(self._turn, Holding(None, self.collection._name))
            await self.plain._add_reads(draft, is_mixed=True)
            self.collection._add_reads(draft)
            await commit(self._transport, draft)
        else:
            await self.plain._validate_failed()


def _is_conflict(error: BaseException) -> bool:
    return isinstance(error, ConflictError) and error.code == _wire.TRANSACTION_CONFLICT


async def _until_committed(
    attempt: TransactionAttempt, body: Callable[[TransactionAttempt], Awaitable[T]]
) -> tuple[T, TransactionAttempt]:
    """Returns the result of the function, and the attempt that has committed."""
    while True:
        try:
            return await attempt.run(body), attempt
        except ConflictError as error:
            place, turn = int(error.facts.get("place", 0)), attempt._turn
            # After a pause, the queue might have passed its place.
            pause_s = 0 if place else jittered(CONFLICT_PAUSE_S * min(turn.conflicts + 1, 16))
            if not _is_conflict(error) or time.monotonic() + pause_s >= turn.deadline:
                raise
        await attempt._transport.runtime.sleep(pause_s)
        attempt = attempt.following(place)


def _first(transport: Transport, holding: Holding, timeout_s: float, only_reads: bool = False) -> TransactionAttempt:
    turn = Turn(time.monotonic() + timeout_s)
    return TransactionAttempt(transport, holding, turn, Forecast(reads_together=only_reads and not holding))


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
    first = _first(transport, Holding(guards, collection), timeout_s, only_reads)
    return (await _until_committed(first, lambda attempt: body(_part(attempt, collection))))[0]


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

    async def body(attempt: TransactionAttempt) -> None:
        _part(attempt, collection)._listed = listed

    _, committed = await _until_committed(_first(transport, Holding(guards, collection), timeout_s), body)
    return _part(committed, collection)._results(committed.results)
