"""The part of a transaction that is in a collection.

Invariants:
1. All reads of an attempt have one revision, which the first one chooses.
2. A retry reserves its keys before it chooses that revision.
3. The leases that were granted for TTLs are revoked if the commit was not applied, and never if it may have been.
"""

import copy
from collections import Counter
from collections.abc import Sequence
from typing import Any

from . import _wire
from ._commit import release
from ._draft import Draft, Results
from ._edit import Edit, result_of
from ._holding import Holding
from ._item import Item
from ._lease import LeaseOrId, grant_for_keys, lease_id, revoke_unused
from ._log import OPERATIONS_PER_CALL_MAX
from ._operation import Operation
from ._points import Decider, Reservation
from ._runtime import Lane
from ._transaction import Buffered, Transaction
from ._transport import Effect, Transport
from ._wire import Message
from .errors import NotAppliedError

# A revision is compacted, or lies in the future because the collection was deleted or the ring restored.
REVISION_GONE = ("KV-COL-001", "KV-COL-002")
# The response or the request of a read is too large.
TOO_LARGE = ("KV-COL-005", "KV-REQ-002", "KV-VAL-001")


class CollectionTransaction(Transaction):
    """The asynchronous form of `kvnode.CollectionTransaction`."""

    def __init__(
        self,
        transport: Transport,
        conflicts: int,
        holding: Holding,
        expected: Sequence[str] = (),
        last_commit_bytes: int | None = None,
    ) -> None:
        """`expected` is what the last attempt has read. It is reserved if there is a `last_commit_bytes`."""
        super().__init__(transport, conflicts)
        # It is empty until the function of a transaction on plain keys names a collection.
        self._name = holding.collection
        self._holding = holding
        self._expected = expected
        self._last_commit_bytes = last_commit_bytes
        self._reservation: Reservation | None = None
        self._revision = 0
        self._lane = Lane.TURN if conflicts else Lane.ORDINARY
        # The keys with the same TTL share a new lease.
        self._granted: dict[float, int] = {}
        # The results that the client has computed, by the place of their operation.
        self._computed: dict[int, Any] = {}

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
        self._name = self._name or name
        if name != self._name:
            raise self._holding.second_collection(self._name, name)

    async def _patched(self, key: str) -> Any:
        item = Item(key, self._reads[key])
        for operation in self._operations[key]:
            item.apply(operation)
        return copy.deepcopy(item.value)

    async def _read(self, keys: list[str]) -> dict[str, Message | None]:
        if self._expected:
            expected, self._expected = self._expected, ()
            keys = list(dict.fromkeys([*keys, *expected]))
            if self._last_commit_bytes is not None:
                decider = Decider(self._transport, self._name)
                self._reservation = await decider.reserve(expected, self._conflicts, self._last_commit_bytes)
        found: dict[str, Message | None] = {}
        batch_keys = OPERATIONS_PER_CALL_MAX
        while batch := keys[len(found) : len(found) + batch_keys]:
            try:
                found.update(zip(batch, await self._read_batch(batch), strict=True))
            except NotAppliedError as error:
                if error.code in REVISION_GONE:
                    raise _wire.not_committed("the revision that it was reading is no longer kept") from error
                if error.code not in TOO_LARGE or len(batch) == 1:
                    raise
                batch_keys = len(batch) // 2
        return found

    async def _read_batch(self, keys: list[str]) -> list[Message | None]:
        ranges = [{"span": {"key": key}, "revision": self._revision} for key in keys]
        if len(keys) == 1:
            request = {"collection": self._name, **ranges[0]}
            pages = [await self._transport.call("collections/range", request, Effect.READ, None, self._lane)]
        else:
            pages = [result["range"] for result in await self._read_edit([{"range": each} for each in ranges])]
        self._revision = self._revision or int(pages[0]["revision"])
        return [next(iter(page["items"]), None) for page in pages]

    async def _read_edit(self, operations: list[Message]) -> Sequence[Message]:
        request = {"collection": self._name, "then": operations}
        return list((await self._transport.call("collections/edit", request, Effect.READ, None, self._lane))["results"])

    async def _check_locks(self) -> None:
        """Ends a read-only attempt. A lock that was held before it and still is, was also held at its revision."""
        if self._holding.locks:
            self._holding.check_locks(await self._read_edit(self._holding.lock_reads()))

    def _add_reads(self, draft: Draft) -> None:
        draft.collection = self._name
        draft.reads = {key: 0 if (item := self._reads[key]) is None else int(item["changed"]) for key in self._used}
        draft.reservation, self._reservation = self._reservation, None

    async def _add_writes(self, draft: Draft) -> None:
        if operations := await self._written_once():
            for ttl in {operation._ttl for operation in operations if operation._ttl is not None}:
                self._granted[ttl] = await grant_for_keys(self._transport, self._name, ttl)
            draft.edit = Edit(self._name, operations, self._granted)

    async def _written_once(self) -> list[Operation]:
        """Returns the operations, with one write at the end in place of all those on a key that is written twice."""
        operations = self._all_operations()
        writes = Counter(operation._key for operation in operations if operation._is_write)
        repeated = [key for key, count in writes.items() if count > 1]
        # A function's puts and deletes depend on no earlier state.
        await self._fetch([key for key in repeated if self._listed or self._operations[key][0]._kind == "patch"])
        items = {key: Item(key, self._reads.get(key)) for key in repeated}
        for place, operation in enumerate(operations):
            if operation._key in items:
                self._computed[place] = items[operation._key].apply(operation)
        others = [operation for operation in operations if operation._key not in items]
        return [*others, *(item.as_write() for item in items.values())]

    def _results(self, results: Results) -> list[Any] | None:
        if len(results.edit) < len(self._listed) - len(self._computed):
            return None
        sent = map(result_of, results.edit)
        return [self._computed[place] if place in self._computed else next(sent) for place in range(len(self._listed))]

    async def _revoke_granted(self) -> None:
        while self._granted:
            await revoke_unused(self._transport, self._name, self._granted.popitem()[1])

    async def _release(self) -> None:
        """Releases the keys that a retry has reserved, unless its commit has."""
        reservation, self._reservation = self._reservation, None
        if reservation is not None:
            await release(self._transport, reservation)
