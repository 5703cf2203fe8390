"""The part of a transaction that is in a collection.

Invariants:
1. All reads of an attempt have one revision, which the first one chooses.
2. A retry reserves its keys before it chooses that revision.
"""

from collections.abc import Sequence
from typing import Any

from . import _wire
from ._commit import Draft, release
from ._holding import Holding
from ._lease import LeaseOrId, lease_id
from ._log import OPERATIONS_PER_CALL_MAX, ItemLog, Turn
from ._operation import Operation
from ._points import Decider, Reservation
from ._transaction import Buffered, Forecast, Transaction
from ._transport import Transport
from ._wire import Message


class CollectionTransaction(Transaction):
    """One attempt of `Collection.transaction`, or the collection's part of an attempt of `Client.transaction`."""

    def __init__(self, transport: Transport, turn: Turn, holding: Holding, forecast: Forecast) -> None:
        super().__init__(transport, turn)
        # Its collection is empty until the function of a transaction on plain keys names one.
        self._log = ItemLog(transport, turn, holding.collection)
        self._holding = holding
        # The keys of the previous attempt, which are fetched with the first one that is needed.
        self._expected = forecast.item_keys
        self._unreserved: Forecast | None = forecast
        self._prefixes: dict[str, None] = {}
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
        """Writes a key at the commit. It is deleted after `ttl` or when `lease` ends, which is a lease or its ID.

        Without either, the key becomes permanent, unless you pass `keep_ttl`.
        The transaction raises `NotFoundError` if the lease has ended before the commit.
        """
        attached = lease_id(self._name, lease) or None
        return self._overwrite(Operation.put(key, value, ttl=ttl, lease=attached, keep_ttl=keep_ttl))

    def _choose(self, name: str) -> None:
        _wire.check_collection(name)
        self._log.collection = self._name or name
        if name != self._name:
            raise self._holding.second_collection(self._name, name)

    async def _patched(self, key: str) -> Any:
        """Has a node apply a key's patches in a log that is never committed."""
        results = await self._log.fork().prepare([*self._operations[key], Operation.get(key)])
        return results[-1]["get"]["value"]

    async def _reserve(self) -> None:
        """Precedes each read. Only the first one of a retry that is expected to write waits for its turn."""
        last, self._unreserved = self._unreserved, None
        if last is not None and last.commit_bytes is not None and (last.item_keys or last.prefixes):
            decider = Decider(self._transport, self._name)
            self._reservation = await decider.reserve(last.item_keys, last.prefixes, self._turn, last.commit_bytes)

    async def _read(self, keys: list[str]) -> dict[str, Message | None]:
        await self._reserve()
        expected, self._expected = self._expected, ()
        return await self._log.read(list(dict.fromkeys([*keys, *expected])))

    async def _read_range(self, wanted: Message, writes: Sequence[Operation]) -> Message:
        await self._reserve()
        self._prefixes[wanted["prefix"]] = None
        if "count_only" in wanted:
            # Whether a write changes the count depends on whether its key exists.
            await self._fetch([operation._key for operation in writes])
        return await self._log.read_range(wanted, writes)

    @property
    def _has_read(self) -> bool:
        return bool(self._used or self._prefixes)

    def _add_reads(self, draft: Draft) -> None:
        """Makes the commit check the reads, and write nothing."""
        draft.operations += self._log.for_commit(self._used, only_reads=True)
        self._hand_over(draft)

    async def _add_reads_and_writes(self, draft: Draft) -> None:
        operations, logged = self._all_operations(), list(self._used)
        draft.has_writes |= any(operation._is_write for operation in operations)
        if len(operations) > OPERATIONS_PER_CALL_MAX:
            prepared, operations = self._split_off_additions()
            self._prepared = await self._log.prepare(prepared)
            logged += (operation._key for operation in prepared)
        draft.operations += self._log.for_commit(logged)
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
