"""The part of a transaction that is on plain keys.

Invariant: every read that the function has seen is in the log before the commit.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ._collection_transaction import CollectionTransaction
from ._commit import Draft
from ._log import OPERATIONS_PER_CALL_MAX, PlainLog, Turn
from ._operation import Operation
from ._transaction import Transaction
from ._transport import Transport
from ._wire import Message, reads_have_changed
from .errors import Error

# A longer log is not sent with further reads, because their traffic would grow quadratically.
CARRIED_LOG_BYTES_MAX = 2048


class PlainTransaction(Transaction):
    """One attempt of `Client.transaction`.

    Its reads may be inconsistent with each other. Its result or exception is then dropped, and the function runs again.
    """

    def __init__(
        self,
        transport: Transport,
        turn: Turn,
        collection: CollectionTransaction,
        expected: Sequence[str] = (),
        reads_together: bool = False,
    ) -> None:
        super().__init__(transport, turn)
        self._collection = collection
        self._log = PlainLog(transport, turn)
        # The keys of the previous attempt, which are fetched as soon as one of them is needed.
        self._expected = dict.fromkeys(expected)
        self._reads_together = reads_together
        # The keys that were read without the log.
        self._unlogged: list[str] = []
        # Whether all that was read so far is known to have held at one instant.
        self._is_consistent = True
        # Whether the log has reserved keys or ranges and has no writes yet, so that validating it releases them.
        self._must_release = False

    def collection(self, name: str) -> CollectionTransaction:
        """Returns the part of this transaction that is in a collection. Both parts are committed, or neither.

        Raises:
            RejectedError: The transaction already uses another collection, or holds a lock or lease of another one.
        """
        self._check_open()
        self._collection._choose(name)
        return self._collection

    async def _patched(self, key: str) -> Any:
        """Has a node apply a key's patches in a log that is never committed."""
        self._is_consistent = False
        get = Operation.get(key)
        before, *_, after = await self._new_log().prepare([get, *self._operations[key], get])
        self._check_unchanged({key: before.get("get")})
        return after["get"]["value"]

    def _new_log(self) -> PlainLog:
        """A log that reserves no keys, because no commit would release them."""
        return PlainLog(self._transport, Turn(self._turn.deadline))

    async def _read(self, keys: list[str]) -> dict[str, Message | None]:
        if any(key in self._expected for key in keys):
            keys, self._expected = list(dict.fromkeys([*keys, *self._expected])), {}
        is_first = not self._log.encoded
        together = is_first and self._reads_together and len(keys) <= OPERATIONS_PER_CALL_MAX
        if len(self._log.encoded) <= CARRIED_LOG_BYTES_MAX:
            found = await self._log.read_together(keys) if together else await self._log.read(keys)
            self._must_release |= self._turn.conflicts > 0 and not together
        else:
            found = await self._new_log().read(keys)
            self._unlogged += keys
        self._is_consistent = together or (is_first and len(keys) == 1)
        return found

    async def _read_range(self, wanted: Message, writes: Sequence[Operation]) -> Message:
        # If a patch or an addition fails, that follows from its key.
        await self._fetch([operation._key for operation in writes if not operation._overwrites])
        self._log, result = await self._log.with_range(wanted, writes)
        self._is_consistent = False
        self._must_release |= self._turn.conflicts > 0
        return result

    @property
    def _has_read(self) -> bool:
        return bool(self._used) or self._log.has_ranges

    def _check_unchanged(self, found: dict[str, Message | None]) -> None:
        if any(self._reads[key] != state for key, state in found.items()):
            raise reads_have_changed()

    async def _complete_log(self) -> None:
        unlogged, self._unlogged = self._unlogged, []
        self._check_unchanged(await self._log.read(unlogged))

    async def _release(self) -> None:
        """Releases the keys that a retry has reserved. If that fails, the reservations expire."""
        if self._must_release:
            self._must_release = False
            with suppress(Error):
                await self._log.validate()

    async def _validate_failed(self) -> None:
        """Raises `ConflictError` unless the reads of a failed attempt have held at one instant."""
        if self._log.has_ranges:
            await self._log.forget_writes()
            await self._validate_read_only()
            return
        await self._release()
        if not self._is_consistent:
            log = PlainLog(self._transport, self._turn)
            self._check_unchanged(await log.read_together(list(self._used)))
            if len(self._used) > OPERATIONS_PER_CALL_MAX:
                await log.validate()

    async def _validate_read_only(self) -> None:
        """Ends an attempt that has only read plain keys."""
        if self._is_consistent:
            await self._release()
        else:
            await self._complete_log()
            self._must_release = False
            await self._log.validate()

    async def _add_reads(self, draft: Draft, is_mixed: bool) -> None:
        # The log of a failed attempt may have writes. And a collection's reads must hold together with current ones.
        if self._log.has_ranges:
            await self._log.forget_writes()
        elif self._log.has_writes or (is_mixed and self._log.is_snapshot):
            self._log, self._unlogged = PlainLog(self._transport, self._turn), list(self._used)
        await self._complete_log()
        self._must_release = False
        draft.log = self._log

    async def _add_writes(self, draft: Draft) -> None:
        operations = self._all_operations()
        # A patch may fail because the function has seen inconsistent reads, which a denial would not show.
        has_patch = not self._listed and not all(operation._overwrites or operation._adds for operation in operations)
        unsent = operations
        if has_patch or len(operations) > OPERATIONS_PER_CALL_MAX:
            prepared, unsent = self._split_off_additions()
            self._is_consistent &= all(operation._key in self._reads for operation in prepared)
            self._prepared = await self._log.prepare(prepared)
        draft.operations += (operation._encode() for operation in unsent)
        if written := [operation._key for operation in operations if operation._is_write]:
            draft.has_writes, draft.least_written_key = True, min(written)
