"""The part of a transaction that is in a collection.

Invariants:
1. All reads of an attempt have one revision, which the first one chooses.
2. A retry reserves its keys before it chooses that revision.
"""

import math
from typing import Any

from . import _wire
from ._commit import Draft, release
from ._holding import Holding
from ._lease import LeaseOrId, lease_id
from ._listing import PAGE_KEYS, up_to_exact_key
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

    async def ls(self, prefix: str = "", *, after: str = "", limit: int | None = None) -> list[str]:
        """Returns the keys with a prefix, in order. It starts behind the key `after`.

        The function runs again if another client adds, changes or deletes one of them before the commit. If the listing
        has ended at `limit`, later keys do not matter.
        """
        if limit is not None and limit < 0:
            raise ValueError("limit must not be negative")
        keys: list[str] = []
        while page_keys := min((math.inf if limit is None else limit) - len(keys), PAGE_KEYS):
            page = await self._read_range(prefix, after=keys[-1] if keys else after, limit=page_keys, keys_only=True)
            listed = [item["key"] for item in page["items"]]
            if not page["is_more"] or len(keys) + len(listed) == limit:
                return keys + listed
            keys += up_to_exact_key(listed, "list them outside a transaction")
        return keys

    async def count(self, prefix: str = "") -> int:
        """Returns the number of keys with a prefix. The function runs again if that changes before the commit."""
        return int((await self._read_range(prefix, count_only=True))["count"])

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

    async def _read_range(self, prefix: str, **fields: object) -> Message:
        async with self._reading:
            self._check_open()
            await self._reserve()
            self._prefixes[prefix] = None
            written = [key for key in self._operations if key.startswith(prefix)]
            writes = [operation for key in written for operation in self._operations[key]]
            if "count_only" in fields:
                # Whether a write changes the count depends on whether its key exists.
                await self._fetch(written)
            return await self._log.read_range({"prefix": prefix, **fields}, writes)

    @property
    def _has_read(self) -> bool:
        return bool(self._used or self._prefixes)

    @property
    def _is_used(self) -> bool:
        return super()._is_used or self._has_read

    def _add_reads(self, draft: Draft) -> None:
        """Makes the commit check the reads, and write nothing."""
        draft.operations += self._log.for_commit(self._used, only_reads=True)
        self._hand_over(draft)

    async def _add_reads_and_writes(self, draft: Draft) -> None:
        operations, logged = self._all_operations(), list(self._used)
        draft.has_writes |= any(operation._is_write for operation in operations)
        if len(operations) > OPERATIONS_PER_CALL_MAX:
            self._prepared = await self._log.prepare(operations)
            logged += (operation._key for operation in operations)
            operations = []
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
