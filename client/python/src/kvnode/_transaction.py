"""Optimistic transactions. Writes wait in the client until the commit, so they cost no round trip of their own.

Invariant: the body runs again only if its last commit was certainly not applied.
"""

import abc
import base64
import copy
import inspect
import itertools
import os
import time
from collections.abc import Callable
from typing import Any, TypeVar

from . import _wire
from ._transport import Effect, Transport, jittered
from ._wire import Message, Value
from .errors import ConflictError, Error, OutcomeUnknownError, RejectedError

T = TypeVar("T")

# The pause after the first conflict. It grows linearly with the number of conflicts.
CONFLICT_PAUSE_S = 0.003
OPERATIONS_PER_CALL_MAX = 1000
# The ring remembers a commit for a minute. After that, a conflict no longer proves that it was not applied.
COMMIT_REMEMBERED_S = 50.0


class Transaction(abc.ABC):
    """One attempt of a transaction; see `KeySpace.transaction`. Its reads see its own writes.

    Reads of plain keys may be inconsistent with each other, in which case the attempt does not commit.
    """

    def __init__(self, transport: Transport) -> None:
        self._transport = transport
        # In both, None stands for a key that does not exist.
        self._reads: dict[str, Message | None] = {}
        self._writes: dict[str, Value | None] = {}
        self._has_ended = False

    def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""
        self._check_open()
        if key in self._writes:
            written = self._writes[key]
            return default if written is None else written.decode()
        if key not in self._reads:
            self._reads[key] = self._read(key)
        found = self._reads[key]
        return default if found is None else copy.deepcopy(found["value"])

    def put(self, key: str, value: object) -> None:
        """Writes a key at the commit, without a TTL or lease."""
        self._check_open()
        self._writes[key] = Value(value)

    def delete(self, key: str) -> None:
        """Deletes a key at the commit."""
        self._check_open()
        self._writes[key] = None

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction has ended; use it only inside its function")

    @abc.abstractmethod
    def _read(self, key: str) -> Message | None: ...

    @abc.abstractmethod
    def _commit(self) -> None: ...


def run(begin: Callable[[int], Transaction], body: Callable[[Transaction], T], timeout_s: float) -> T:
    """Runs attempts until one commits. `begin` gets the number of conflicts so far."""
    deadline = time.monotonic() + timeout_s
    conflicts = 0
    while True:
        transaction = begin(conflicts)
        try:
            result = body(transaction)
            if inspect.iscoroutine(result) or inspect.isgenerator(result):
                result.close()
                raise TypeError("the body of a transaction must not be async or a generator")
            transaction._commit()
            return result
        except ConflictError as error:
            conflicts += 1
            pause_s = jittered(CONFLICT_PAUSE_S * min(conflicts, 16))
            if error.code != _wire.TRANSACTION_CONFLICT or time.monotonic() + pause_s >= deadline:
                raise
        finally:
            transaction._has_ended = True
        time.sleep(pause_s)


class PlainTransaction(Transaction):
    """A transaction over plain keys. The client carries its log from call to call."""

    def __init__(self, transport: Transport, conflicts: int) -> None:
        super().__init__(transport)
        self._conflicts = conflicts
        self._log = ""

    def _execute(self, operations: list[Message]) -> list[Message]:
        request = {"log": self._log, "operations": operations, "conflicts": self._conflicts}
        response = self._transport.call("transactions/execute", request, Effect.READ)
        self._log = response["log"]
        results: list[Message] = response["results"]
        for failure in (result["error"] for result in results if "error" in result):
            if failure["metadata"]["code"] != _wire.KEY_NOT_FOUND:
                raise _wire.error_of_operation(failure)
        return results

    def _read(self, key: str) -> Message | None:
        return self._execute([{"get": {"key": key}}])[0].get("get")

    def _commit(self) -> None:
        operations = (
            {"delete": {"key": key}} if value is None else {"put": {"key": key, "value": value}}
            for key, value in self._writes.items()
        )
        while some := list(itertools.islice(operations, OPERATIONS_PER_CALL_MAX)):
            self._execute(some)
        request = {"log": self._log, "commit": True, "conflicts": self._conflicts}
        if self._writes:
            response = self._commit_once({**request, "commit_id": base64.b64encode(os.urandom(16)).decode()})
        elif self._log:
            response = self._transport.call("transactions/execute", request, Effect.READ)
        else:
            return
        if not response["committed"]:
            message = f"the transaction was not committed: its operation on key {response.get('failed_key')!r} failed"
            raise RejectedError("KV-TX-004", message, "its function ignored the error", "let that error propagate")

    def _commit_once(self, request: Message) -> Message:
        """Commits. If the response is lost, repeating the call with the same ID returns the outcome of the first."""
        transport, method = self._transport, "transactions/execute"
        forgotten_at = time.monotonic() + COMMIT_REMEMBERED_S
        try:
            return transport.call(method, request, Effect.WRITE)
        except OutcomeUnknownError as error:
            unknown = error
        timeout_s = min(2 * transport.timeout_s, forgotten_at - time.monotonic())
        if timeout_s > 0:
            try:
                return transport.timed_call(method, {**request, "repeated_commit": True}, Effect.IDEMPOTENT, timeout_s)[
                    0
                ]
            except Error as error:
                # Any other error says nothing about the first attempt.
                if error.code == _wire.TRANSACTION_CONFLICT and time.monotonic() < forgotten_at:
                    raise
        raise unknown


class CollectionTransaction(Transaction):
    """A transaction in a collection: reads at one revision, and one edit on the condition that they still hold."""

    def __init__(self, transport: Transport, collection: str, fence: tuple[str, int] | None) -> None:
        super().__init__(transport)
        self._collection = collection
        # The key and the token of a lock that must be held.
        self._fence = fence
        self._revision = 0

    def _read(self, key: str) -> Message | None:
        request = {"collection": self._collection, "span": {"key": key}, "revision": self._revision}
        page = self._transport.call("collections/range", request, Effect.READ)
        self._revision = self._revision or int(page["revision"])
        return next(iter(page["items"]), None)

    def _commit(self) -> None:
        if not self._writes and self._fence is None:
            return
        edit: Message = {
            "collection": self._collection,
            "conditions": [
                {"span": {"key": key}, "changed": 0 if item is None else item["changed"]}
                for key, item in self._reads.items()
            ],
            "then": [
                {"delete": {"span": {"key": key}}} if value is None else {"put": {"key": key, "value": value}}
                for key, value in self._writes.items()
            ],
        }
        if self._fence is not None:
            key, token = self._fence
            edit["conditions"].append({"span": {"key": key}, "created": token})
            edit["otherwise"] = [{"range": {"span": {"key": key}, "shows": "SHOWS_KEYS"}}]
        response = self._transport.call("collections/edit", edit, Effect.WRITE if self._writes else Effect.READ)
        if response["succeeded"]:
            return
        message = "the transaction was not committed"
        if self._fence is not None and [int(i["created"]) for i in response["results"][0]["range"]["items"]] != [token]:
            cause = f"the lock with the key {key!r} is no longer held"
            raise ConflictError("KV-CON-002", message, cause, "acquire the lock again", {"key": key})
        cause = "other clients changed the keys that it read"
        raise ConflictError(_wire.TRANSACTION_CONFLICT, message, cause, "retry, or raise its timeout")
