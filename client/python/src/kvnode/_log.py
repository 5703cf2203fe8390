"""The calls of `Transactions.Execute`, and the logs that they carry. A node evaluates every operation."""

import abc
import copy
import functools
import math
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from . import _wire
from ._cache import Stopwatch
from ._operation import Operation
from ._runtime import Lane
from ._transport import Effect, Transport
from ._wire import Message
from .errors import RejectedError

METHOD = "transactions/execute"
OPERATIONS_PER_CALL_MAX = 1000
# The result of a get whose value did not fit in the response.
VALUE_OMITTED = "KV-REQ-002"
# A faster attempt fits into the shortest turn.
SLOW_RUN_S = 0.05


@dataclass
class Turn:
    """Where an attempt stands among those that compete for its keys.

    Attributes:
        deadline: When the transaction's time is up, on the monotonic clock.
        conflicts: How often the transaction has been retried. The reads of a retry reserve their keys.
        place: Its place in the queue for those keys, if the last attempt has ended while it was waiting there.
        last_run_s: How long the last attempt took that did not end there. The length of its turn depends on that.
        has_queued: Whether it has made a call that reserves keys.
        sends_pace: False after a node of 0.9 has refused the fields for those times.
    """

    deadline: float
    conflicts: int = 0
    place: int = 0
    last_run_s: float = 0.0
    has_queued: bool = False
    sends_pace: bool = True

    def lane(self, of_first_attempt: Lane = Lane.ORDINARY) -> Lane:
        return Lane.TURN if self.conflicts else of_first_attempt

    async def wait(self, transport: Transport, method: str, request: Message, key: str | None = None) -> Message:
        """Makes a call that reserves keys. It may wait for a connection for as long as the transaction has time."""
        timeout_s = max(self.deadline - time.monotonic(), transport.timeout_s)
        # Once it has a turn, the calls in the other lane may all be waiting for it.
        lane, self.has_queued = Lane.TURN if self.has_queued else Lane.QUEUE, True
        call = functools.partial(
            transport.timed_call, effect=Effect.READ, timeout_s=timeout_s, default_key=key, lane=lane
        )
        if self.sends_pace and (self.place or self.last_run_s >= SLOW_RUN_S):
            times_s = {"last_run_milliseconds": self.last_run_s, "wait_milliseconds": timeout_s / 2}
            pace = {name: int(min(time_s, 3600) * 1000) for name, time_s in times_s.items()}
            try:
                return (await call(method, {**request, **pace}))[0]
            except RejectedError as error:
                if error.code != _wire.CALL_UNKNOWN:
                    raise
                self.sends_pace = False
        return (await call(method, request))[0]


class Log(abc.ABC):
    """What the ring has read and prepared for one attempt of a transaction. The client cannot look into it."""

    def __init__(self, transport: Transport, turn: Turn) -> None:
        self._transport = transport
        self._turn = turn

    @abc.abstractmethod
    async def _execute(self, operations: Sequence[Operation]) -> list[Message]: ...

    async def read(self, keys: Sequence[str]) -> dict[str, Message | None]:
        """Returns each key's value and version, or None."""
        found: dict[str, Message | None] = {}
        while keys:
            some = keys[:OPERATIONS_PER_CALL_MAX]
            results = await self._execute([Operation.get(key) for key in some])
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
            raise_failure(some, results[start:])
        return results


class PlainLog(Log):
    """The log of the plain keys, all of which travels with each call.

    Attributes:
        first_key: The key of its first write, or else of its first read. A call without operations goes to its leader.
        has_ranges: Whether it has a listing or a count.
        is_snapshot: Whether it has read one state, which a commit without writes does not compare with the current one.
    """

    def __init__(self, transport: Transport, turn: Turn) -> None:
        super().__init__(transport, turn)
        self.encoded = ""
        self.first_key: str | None = None
        self._only_reads = False
        self.has_writes = self.has_ranges = self.is_snapshot = False
        # The time since its first call.
        self._age: Stopwatch | None = None
        self._point_lifetime_s = math.inf

    @property
    def stands_for_point(self) -> bool:
        """Whether a commit with this log needs no point of its own."""
        has_key = bool(self.encoded) and self.first_key is not None
        return has_key and self._age is not None and self._age.elapsed_s < self._point_lifetime_s

    async def _call(self, operations: list[Message], **flags: bool) -> Message:
        turn = self._turn
        request = {"log": self.encoded, "operations": operations, "conflicts": turn.conflicts, "place": turn.place}
        request.update(flags)
        if turn.conflicts and operations:
            return await turn.wait(self._transport, METHOD, request, self.first_key)
        return await self._transport.call(METHOD, request, Effect.READ, self.first_key, turn.lane())

    async def _advance(self, operations: Sequence[Operation], *ranges: Message, **flags: bool) -> Message:
        """Makes a call, and keeps the log that it returns."""
        self._age = self._age or Stopwatch()
        response = await self._call([*(operation._encode() for operation in operations), *ranges], **flags)
        self.encoded = response["log"]
        self._point_lifetime_s = min(self._point_lifetime_s, response["point_lifetime_milliseconds"] / 1000)
        for operation in operations:
            if self.first_key is None or (operation._is_write and not self.has_writes):
                self.first_key, self.has_writes = operation._key, operation._is_write
        return response

    async def _execute(self, operations: Sequence[Operation]) -> list[Message]:
        results: list[Message] = (await self._advance(operations, only_reads=self._only_reads))["results"]
        self.is_snapshot |= self._only_reads
        return results

    async def with_range(self, wanted: Message, writes: Sequence[Operation]) -> tuple["PlainLog", Message]:
        """Lists or counts keys as they would be after these writes. Also returns a log that adds only the reads."""
        log = copy.copy(self)
        earlier, last = writes[: 1 - OPERATIONS_PER_CALL_MAX], writes[1 - OPERATIONS_PER_CALL_MAX :]
        await log.prepare(earlier)
        response = await log._advance(last, {"item": {"range": wanted}}, forgets_writes=True)
        raise_failure(last, response["results"])
        log.has_ranges, log.has_writes = True, False
        return log, response["ranges"][0]

    async def forget_writes(self) -> None:
        """Leaves only the reads and ranges. The log must have a range, because 0.9 does not know this."""
        if self.has_writes:
            await self._advance([], forgets_writes=True)
            self.has_writes = False

    async def read_together(self, keys: Sequence[str]) -> dict[str, Message | None]:
        """Like `read`, but the log's first call reads one state."""
        self._only_reads = True
        try:
            return await self.read(keys)
        finally:
            self._only_reads = False

    async def validate(self) -> None:
        """Raises `ConflictError` unless all reads have held at one instant. The log must have no writes."""
        await self._call([], commit=True)


class ItemLog(Log):
    """The log of a collection. A call carries only the entries of its own keys, and reads at the first one's revision."""

    def __init__(self, transport: Transport, turn: Turn, collection: str) -> None:
        super().__init__(transport, turn)
        self.collection = collection
        self.revision = 0
        # The entries of listings and counts, and those of single keys.
        self.ranges: dict[str, None] = {}
        self._entries: dict[str, str] = {}

    def fork(self) -> "ItemLog":
        """Returns an empty log at the same revision, in which a node can apply writes that stay uncommitted."""
        fork = ItemLog(self._transport, self._turn, self.collection)
        fork.revision = self.revision
        return fork

    def for_commit(self, keys: Iterable[str], only_reads: bool = False) -> list[Message]:
        """Returns the operation that stands for the ranges and these keys, unless there are none."""
        entries = [*self._entries_of(keys), *self.ranges]
        return [{"item": {"log": entries, "only_reads": only_reads}}] if entries else []

    def _entries_of(self, keys: Iterable[str]) -> list[str]:
        return [self._entries[key] for key in dict.fromkeys(keys) if key in self._entries]

    async def _call(self, keys: Iterable[str], operations: list[Message]) -> Message:
        if entries := self._entries_of(keys):
            operations = [{"item": {"log": entries}}, *operations]
        request = {"collection": self.collection, "revision": self.revision, "operations": operations}
        response = await self._transport.call(METHOD, request, Effect.READ, None, self._turn.lane())
        self.revision = int(response["revision"])
        for each in response["item_log"]:
            if "key" in each:
                self._entries[each["key"]] = each["entry"]
            else:
                self.ranges[each["entry"]] = None
        return response

    async def _execute(self, operations: Sequence[Operation]) -> list[Message]:
        keys, encoded = [each._key for each in operations], [each._encode(self.collection) for each in operations]
        results: list[Message] = (await self._call(keys, encoded))["results"]
        return results

    async def read_range(self, fields: Message, writes: Sequence[Operation]) -> Message:
        """Lists or counts keys as they would be after these writes, and logs only the read."""
        fork = self.fork()
        await fork.prepare(writes)
        result: Message = (await fork._call(fork._entries, [{"item": {"range": fields}}]))["ranges"][0]
        self.revision = fork.revision
        self.ranges.update(fork.ranges)
        return result


def error_code(result: Message) -> str | None:
    """Returns the error code in the result of an operation, if it has one."""
    return str(result["error"]["metadata"]["code"]) if "error" in result else None


def raise_failure(operations: Sequence[Operation], results: Sequence[Message]) -> None:
    """Raises the first error among the results that prevents a commit."""
    for operation, result in zip(operations, results, strict=False):
        if "error" in result and (operation._kind, error_code(result)) != ("get", _wire.KEY_NOT_FOUND):
            raise _wire.error_of_operation(result["error"])
