"""The calls of `Transactions.Execute`, and the transaction log that they carry.

Invariant: after a lost response, a commit is reported as not applied only while the ring must still remember its ID.
"""

import base64
import os
import time
from collections.abc import Sequence

from . import _wire
from ._operation import Operation
from ._transport import Effect, Transport
from ._wire import Message
from .errors import Error, OutcomeUnknownError, RejectedError

METHOD = "transactions/execute"
OPERATIONS_PER_CALL_MAX = 1000
# The ring remembers a commit for a minute. After that, a node of 0.5 reports a conflict even if it was applied.
COMMIT_REMEMBERED_S = 50.0
# The result of a get whose value did not fit in the response.
VALUE_OMITTED = "KV-REQ-002"


class Log:
    """What the ring has read and prepared for one attempt of a transaction."""

    def __init__(self, transport: Transport, conflicts: int) -> None:
        self.encoded = ""
        self._transport = transport
        self._conflicts = conflicts
        # A commit without operations goes to the leader of the log's first write, or else of its first read.
        self._first_key: str | None = None
        self._has_writes = False

    def _request(self, operations: Sequence[Operation], **flags: object) -> Message:
        listed = [{operation._kind: operation._fields} for operation in operations]
        return {"log": self.encoded, "operations": listed, "conflicts": self._conflicts, **flags}

    async def _call(self, request: Message, effect: Effect) -> Message:
        try:
            return await self._transport.call(METHOD, request, effect, self._first_key)
        except RejectedError as error:
            if "unknown field" in error.cause:
                message = "the node does not support this use of patches or TTLs in a transaction"
                cause = "it is older than this client"
                raise RejectedError("KV-REQ-003", message, cause, "upgrade the ring") from error
            raise

    async def _execute(self, operations: Sequence[Operation], only_reads: bool = False) -> list[Message]:
        response = await self._call(self._request(operations, only_reads=only_reads), Effect.READ)
        self.encoded = response["log"]
        for operation in operations:
            is_write = operation._kind != "get"
            if self._first_key is None or (is_write and not self._has_writes):
                self._first_key, self._has_writes = operation._key, is_write
        results: list[Message] = response["results"]
        return results

    async def read(self, keys: Sequence[str], together: bool = False) -> dict[str, Message | None]:
        """Returns each key's value and version, or None. With `together`, a log's first call reads one state."""
        found: dict[str, Message | None] = {}
        while keys:
            some = keys[:OPERATIONS_PER_CALL_MAX]
            results = await self._execute([Operation.get(key) for key in some], together)
            for index, (key, result) in enumerate(zip(some, results, strict=True)):
                code = error_code(result)
                if code in (None, _wire.KEY_NOT_FOUND):
                    found[key] = result.get("get")
                elif code != VALUE_OMITTED or index == 0:
                    raise _wire.error_of_operation(result["error"])
            keys = [key for key in keys if key not in found]
        return found

    async def prepare(self, operations: Sequence[Operation]) -> list[Message]:
        """Runs operations without committing them, and returns their results."""
        results: list[Message] = []
        for start in range(0, len(operations), OPERATIONS_PER_CALL_MAX):
            some = operations[start : start + OPERATIONS_PER_CALL_MAX]
            results += await self._execute(some)
            _raise_failure(some, results[start:])
        return results

    async def validate(self) -> None:
        """Raises `ConflictError` unless all reads have held at one instant. The log must have no writes."""
        await self._call(self._request([], commit=True), Effect.READ)

    async def commit(self, operations: Sequence[Operation] = ()) -> list[Message]:
        """Runs operations and commits, at most once. After a lost response, their results may be missing."""
        request = self._request(operations, commit=True, commit_id=base64.b64encode(os.urandom(16)).decode())
        sent_at = time.monotonic(), time.time()
        try:
            response = await self._call(request, Effect.COMMIT)
        except OutcomeUnknownError as unknown:
            response = await self._repeat(request, sent_at, unknown)
        results: list[Message] = response["results"]
        if response["committed"]:
            return results
        _raise_failure(operations, results)
        message = f"the transaction was not committed: its operation on key {response.get('failed_key')!r} failed"
        raise RejectedError("KV-TX-004", message, "its function ignored the error", "let that error propagate")

    async def _repeat(self, request: Message, sent_at: tuple[float, float], unknown: OutcomeUnknownError) -> Message:
        """Asks any node for the outcome of a commit. Only three answers say something about the first attempt."""
        timeout_s = min(2 * self._transport.timeout_s, _remembered_s(sent_at))
        if timeout_s > 0:
            try:
                repeated = {**request, "repeated_commit": True}
                response, _ = await self._transport.timed_call(METHOD, repeated, Effect.IDEMPOTENT, timeout_s)
                if response["committed"]:
                    return response
            except Error as error:
                is_remembered = _remembered_s(sent_at) > 0
                if is_remembered and "fenced" in error.facts:
                    # Without a log, the node cannot tell how long ago the commit was first sent.
                    raise _wire.not_committed("its request was lost, or its node was too slow") from unknown
                if error.code == _wire.COMMIT_UNKNOWN or (error.code == _wire.TRANSACTION_CONFLICT and is_remembered):
                    raise
        raise unknown


def _remembered_s(sent_at: tuple[float, float]) -> float:
    """Returns how much longer the ring keeps a commit's ID. The monotonic clock stops while the machine is suspended."""
    return COMMIT_REMEMBERED_S - max(time.monotonic() - sent_at[0], time.time() - sent_at[1])


def error_code(result: Message) -> str | None:
    """Returns the error code in the result of an operation, if it has one."""
    return str(result["error"]["metadata"]["code"]) if "error" in result else None


def _raise_failure(operations: Sequence[Operation], results: Sequence[Message]) -> None:
    for operation, result in zip(operations, results, strict=False):
        if "error" in result and (operation._kind, error_code(result)) != ("get", _wire.KEY_NOT_FOUND):
            raise _wire.error_of_operation(result["error"])
