"""The calls of `Transactions.Execute`, and the transaction log that they carry."""

import base64
import math
import os
from collections.abc import Sequence

from . import _wire
from ._cache import Stopwatch
from ._operation import Operation
from ._runtime import Lane
from ._transport import Effect, Transport
from ._wire import Message

METHOD = "transactions/execute"
OPERATIONS_PER_CALL_MAX = 1000
# The result of a get whose value did not fit in the response.
VALUE_OMITTED = "KV-REQ-002"


class Log:
    """What the ring has read and prepared for one attempt of a transaction.

    Attributes:
        keys: The keys that it has read.
        first_key: The key of its first write, or else of its first read. A call without operations goes to its leader.
        is_snapshot: Whether it has read one state, which a commit without writes does not compare with the current one.
    """

    def __init__(self, transport: Transport, conflicts: int) -> None:
        self.encoded = ""
        self.keys: set[str] = set()
        self.first_key: str | None = None
        self.has_writes = self.is_snapshot = False
        self._transport = transport
        self._conflicts = conflicts
        # The time since its first call.
        self._age: Stopwatch | None = None
        self._point_lifetime_s = math.inf

    @property
    def stands_for_point(self) -> bool:
        """Whether a commit with this log needs no point of its own."""
        return bool(self.encoded) and self._age is not None and self._age.elapsed_s < self._point_lifetime_s

    def request(self, operations: Sequence[Operation], **flags: object) -> Message:
        listed = [operation._for_plain_key() for operation in operations]
        return {"log": self.encoded, "operations": listed, "conflicts": self._conflicts, **flags}

    async def call(self, request: Message, effect: Effect) -> Message:
        lane = Lane.ORDINARY if not self._conflicts else Lane.TURN if self.encoded else Lane.QUEUE
        return await self._transport.call(METHOD, request, effect, self.first_key, lane)

    async def _execute(self, operations: Sequence[Operation], only_reads: bool = False) -> list[Message]:
        self._age = self._age or Stopwatch()
        response = await self.call(self.request(operations, only_reads=only_reads), Effect.READ)
        self.encoded = response["log"]
        self.is_snapshot |= only_reads
        self._point_lifetime_s = min(self._point_lifetime_s, response["point_lifetime_milliseconds"] / 1000)
        for operation in operations:
            if self.first_key is None or (operation._is_write and not self.has_writes):
                self.first_key, self.has_writes = operation._key, operation._is_write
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
        self.keys.update(found)
        return found

    async def prepare(self, operations: Sequence[Operation]) -> list[Message]:
        """Runs operations without committing them, and returns their results."""
        results: list[Message] = []
        for start in range(0, len(operations), OPERATIONS_PER_CALL_MAX):
            some = operations[start : start + OPERATIONS_PER_CALL_MAX]
            results += await self._execute(some)
            raise_failure(some, results[start:])
        return results

    async def validate(self) -> None:
        """Raises `ConflictError` unless all reads have held at one instant. The log must have no writes."""
        await self.call(self.request([], commit=True), Effect.READ)


def new_commit_id() -> str:
    return base64.b64encode(os.urandom(16)).decode()


def error_code(result: Message) -> str | None:
    """Returns the error code in the result of an operation, if it has one."""
    return str(result["error"]["metadata"]["code"]) if "error" in result else None


def raise_failure(operations: Sequence[Operation], results: Sequence[Message]) -> None:
    """Raises the first error among the results that prevents a commit."""
    for operation, result in zip(operations, results, strict=False):
        if "error" in result and (operation._kind, error_code(result)) != ("get", _wire.KEY_NOT_FOUND):
            raise _wire.error_of_operation(result["error"])
