"""The part of a transaction that is in a collection.

Invariants:
1. All reads of an attempt have one revision, which the first one chooses.
2. A retry reserves its keys before it chooses that revision.
"""

import copy
from collections.abc import Sequence
from typing import Any

from . import _wire
from ._commit import Draft, release
from ._holding import Holding
from ._lease import LeaseOrId, lease_id
from ._log import OPERATIONS_PER_CALL_MAX, ItemLog, Turn
from ._operation import Operation
from ._points import Decider, Reservation
from ._transaction import Buffered, Transaction
from ._transport import Transport
from ._wire import Message


class CollectionTransaction(Transaction):
    """The asynchronous form of `kvnode.CollectionTransaction`."""

    def __init__(
        self,
        transport: Transport,
        turn: Turn,
        holding: Holding,
        expected: Sequence[str] = (),
        last_commit_bytes: int | None = None,
    ) -> None:
        """`expected` is what the last attempt has read. It is reserved if there is a `last_commit_bytes`."""
        super().__init__(transport, turn)
        # Its collection is empty until the function of a transaction on plain keys names one.
        self._log = ItemLog(transport, turn, holding.collection)
        self._holding = holding
        self._expected = expected
        self._last_commit_bytes = last_commit_bytes
        self._reservation: Reservation | None = None

    @property
    def _name(self) -> str:
        return self._log.collection

    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: float | None = None,
        lease: LeaseOrId | None = None,
        keep_ttl: bool = False,
    ) -> Buffered:
        """Like `kvnode.CollectionTransaction.put`."""
        attached = lease_id(self._name, lease) or None
        return self._overwrite(Operation.put(key, value, ttl=ttl, lease=attached, keep_ttl=keep_ttl))

    def _choose(self, name: str) -> None:
        _wire.check_collection(name)
        self._log.collection = self._name or name
        if name != self._name:
            raise self._holding.second_collection(self._name, name)

    async def _patched(self, key: str) -> Any:
        """Has a node apply a key's patches in a log that is never committed."""
        scratch = copy.copy(self._log)
        scratch.entries = {}
        return (await scratch.prepare([*self._operations[key], Operation.get(key)]))[-1]["get"]["value"]

    async def _read(self, keys: list[str]) -> dict[str, Message | None]:
        expected, self._expected = self._expected, ()
        if expected and self._last_commit_bytes is not None:
            decider = Decider(self._transport, self._name)
            self._reservation = await decider.reserve(expected, self._turn, self._last_commit_bytes)
        return await self._log.read(list(dict.fromkeys([*keys, *expected])))

    def _add_reads(self, draft: Draft) -> None:
        """Makes the commit check the reads, and write nothing."""
        draft.operations += self._log.operation(self._used, only_reads=True)
        self._hand_over(draft)

    async def _add_reads_and_writes(self, draft: Draft) -> None:
        operations, logged = self._all_operations(), list(self._used)
        draft.has_writes |= any(operation._is_write for operation in operations)
        if len(operations) > OPERATIONS_PER_CALL_MAX:
            self._prepared = await self._log.prepare(operations)
            logged += (operation._key for operation in operations)
            operations = []
        draft.operations += self._log.operation(logged)
        draft.operations += (operation._encode(self._name) for operation in operations)
        self._hand_over(draft)

    def _hand_over(self, draft: Draft) -> None:
        draft.collection = self._name
        draft.reservation, self._reservation = self._reservation, None

    async def _release(self) -> None:
        """Releases the keys that a retry has reserved, unless its commit has."""
        reservation, self._reservation = self._reservation, None
        if reservation is not None:
            await release(self._transport, reservation)
