"""A transaction over plain keys.

Invariants:
1. Every read that the function has seen is in the log before the commit.
2. Only puts of keys in the log travel with the commit, because every release can repeat exactly those.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from ._keys import Patch
from ._log import OPERATIONS_PER_CALL_MAX, Log
from ._operation import Operation
from ._transaction import Buffered, Transaction, reads_have_changed
from ._transport import Transport
from ._wire import Message
from .errors import Error

# A longer log is not sent with further reads, because their traffic would grow quadratically.
CARRIED_LOG_BYTES_MAX = 2048


class PlainTransaction(Transaction):
    """The asynchronous form of `kvnode.PlainTransaction`."""

    def __init__(
        self, transport: Transport, conflicts: int = 0, expected: Sequence[str] = (), reads_together: bool = False
    ) -> None:
        super().__init__(transport)
        self._conflicts = conflicts
        self._log = Log(transport, conflicts)
        # The keys of the previous attempt, which are fetched as soon as one of them is needed.
        self._expected = dict.fromkeys(expected)
        self._reads_together = reads_together
        self._used: dict[str, None] = {}
        # The keys that were read without the log.
        self._unlogged: list[str] = []
        self._operations: dict[str, list[Operation]] = {}
        # Whether all that was read so far is known to have held at one instant.
        self._is_consistent = True
        # Whether the log has reserved keys and has no writes yet, so that validating it releases them.
        self._must_release = False
        self._has_failed = False

    def put(self, key: str, value: object, *, ttl: float | None = None, keep_ttl: bool = False) -> Buffered:
        """Like `kvnode.PlainTransaction.put`."""
        operation = Operation.put(key, value, ttl=ttl, keep_ttl=keep_ttl)
        super().put(key, value)
        self._overwrite(key, operation)
        return Buffered()

    def delete(self, key: str) -> Buffered:
        super().delete(key)
        self._overwrite(key, Operation.delete(key))
        return Buffered()

    def patch(self, key: str, patch: Patch) -> Buffered:
        """Like `KeySpace.patch`, at the commit. The transaction raises its error."""
        self._check_open()
        operation = Operation.patch(key, patch)
        self._writes.pop(key, None)
        self._operations.setdefault(key, []).append(operation)
        return Buffered()

    def _overwrite(self, key: str, operation: Operation) -> None:
        earlier = self._operations.setdefault(key, [])
        # A patch stays, because it may fail. So does a write whose TTL this one keeps.
        last = earlier[-1]._kind if earlier else "patch"
        if last != "patch" and (operation._kind != "keep_ttl" or last == "keep_ttl"):
            earlier.pop()
        earlier.append(operation)

    async def _value(self, key: str, default: Any) -> Any:
        if key in self._writes:
            return await super()._value(key, default)
        self._used[key] = None
        return await self._patched(key) if key in self._operations else await super()._value(key, default)

    async def _patched(self, key: str) -> Any:
        """Has a node apply a key's patches in a log that is never committed."""
        self._is_consistent = False
        get = Operation.get(key)
        before, *_, after = await self._new_log().prepare([get, *self._operations[key], get])
        self._check_unchanged({key: before.get("get")})
        return after["get"]["value"]

    def _new_log(self) -> Log:
        """A log that reserves no keys, because no commit would release them."""
        return Log(self._transport, 0)

    async def _read(self, keys: list[str]) -> dict[str, Message | None]:
        if any(key in self._expected for key in keys):
            keys, self._expected = list(dict.fromkeys([*keys, *self._expected])), {}
        is_first = not self._log.encoded
        together = is_first and self._reads_together and len(keys) <= OPERATIONS_PER_CALL_MAX
        if len(self._log.encoded) <= CARRIED_LOG_BYTES_MAX:
            found = await self._log.read(keys, together)
            self._must_release |= self._conflicts > 0 and not together
        else:
            found = await self._new_log().read(keys)
            self._unlogged += keys
        self._is_consistent = together or (is_first and len(keys) == 1)
        return found

    def _check_unchanged(self, found: dict[str, Message | None]) -> None:
        if any(self._reads[key] != state for key, state in found.items()):
            raise reads_have_changed()

    async def _release(self) -> None:
        """Releases the keys that a retry has reserved. If that fails, the reservations expire."""
        if self._must_release:
            self._must_release = False
            with suppress(Error):
                await self._log.validate()

    async def _validate(self) -> None:
        self._has_failed = True
        await self._release()
        if not self._is_consistent:
            log = Log(self._transport, self._conflicts)
            self._check_unchanged(await log.read(list(self._used), together=True))
            if len(self._used) > OPERATIONS_PER_CALL_MAX:
                await log.validate()

    async def _commit(self) -> None:
        self._check_unchanged(await self._log.read(self._unlogged))
        operations = [operation for of_key in self._operations.values() for operation in of_key]
        if not operations and self._is_consistent:
            await self._release()
            return
        self._must_release = False
        if not operations:
            await self._log.validate()
        elif len(operations) <= OPERATIONS_PER_CALL_MAX and all(map(self._may_go_with_commit, operations)):
            await self._log.commit(operations)
        else:
            # A patch reads its key, and may fail on what it finds.
            self._is_consistent &= all(operation._key in self._reads for operation in operations)
            await self._log.prepare(operations)
            await self._log.commit()

    def _may_go_with_commit(self, operation: Operation) -> bool:
        return operation._kind in ("put", "put_for") and operation._key in self._reads

    def _next_attempt(self) -> "PlainTransaction":
        # An attempt that writes nothing cannot conflict if it reads one state.
        together = self._has_failed or not self._operations
        return PlainTransaction(self._transport, self._conflicts + 1, list(self._used), together)
