"""Commits without `Transactions.Commit`: below feature level 6, and in the service registry.

Invariants:
1. After a lost response, a commit is reported as not applied only while the ring must still remember its ID.
2. Of a function's writes, only puts of keys in the log travel with the commit, because every release can repeat those.
3. An edit has no ID, so it is never sent again.
"""

from collections.abc import Sequence

from . import _wire
from ._cache import Stopwatch
from ._draft import Draft, Results
from ._log import METHOD, Log, new_commit_id, raise_failure
from ._operation import Operation
from ._transport import Effect, Transport
from ._wire import Message
from .errors import Error, OutcomeUnknownError, RejectedError

# The ring remembers a commit for a minute. After that, a node of 0.5 reports a conflict even if it was applied.
COMMIT_REMEMBERED_S = 50.0
# Before feature level 4, a node may refuse a commit ID for keys that are not in the log.
KEY_NOT_IN_LOG = "KV-TX-002"


async def commit(transport: Transport, draft: Draft) -> Results:
    """Commits either plain keys, or a collection with its locks."""
    log, operations = draft.log, draft.operations
    if log is None:
        return Results(edit=await _edit(transport, draft))
    if draft.is_whole or all(
        each._kind == "put" and not each._keeps_ttl and each._key in log.keys for each in operations
    ):
        try:
            return Results(await _execute(transport, log, operations))
        except RejectedError as error:
            if error.code != KEY_NOT_IN_LOG or not draft.is_whole:
                raise
    results = await log.prepare(operations)
    await _execute(transport, log, ())
    return Results(results)


async def _execute(transport: Transport, log: Log, operations: Sequence[Operation]) -> list[Message]:
    request, age = log.request(operations, commit=True, commit_id=new_commit_id()), Stopwatch()
    try:
        response = await log.call(request, Effect.COMMIT)
    except OutcomeUnknownError as unknown:
        response = await _repeat(transport, request, age, unknown)
    results: list[Message] = response["results"]
    if response["committed"]:
        return results
    raise_failure(operations, results)
    message = f"the transaction was not committed: its operation on key {response.get('failed_key')!r} failed"
    raise RejectedError("KV-TX-004", message, "its function ignored the error", "let that error propagate")


async def _repeat(transport: Transport, request: Message, age: Stopwatch, unknown: OutcomeUnknownError) -> Message:
    """Asks any node for the outcome of a commit. Only three answers say something about the first attempt."""
    timeout_s = min(2 * transport.timeout_s, COMMIT_REMEMBERED_S - age.elapsed_s)
    if timeout_s > 0:
        try:
            repeated = {**request, "repeated_commit": True}
            response, _ = await transport.timed_call(METHOD, repeated, Effect.IDEMPOTENT, timeout_s)
            if response["committed"]:
                return response
        except Error as error:
            is_remembered = age.elapsed_s < COMMIT_REMEMBERED_S
            if is_remembered and "fenced" in error.facts:
                # Without a log, the node cannot tell how long ago the commit was first sent.
                raise _wire.not_committed("its request was lost, or its node was too slow") from unknown
            if error.code == _wire.COMMIT_UNKNOWN or (error.code == _wire.TRANSACTION_CONFLICT and is_remembered):
                raise
    raise unknown


async def _edit(transport: Transport, draft: Draft) -> list[Message]:
    """Sends the reads and the locks as comparisons."""
    edit, holding = draft.edit, draft.holding
    assert edit is not None, "a read-only transaction of a collection commits only if it holds a lease"
    reads = [{"span": {"key": key}, "changed": changed} for key, changed in draft.reads.items()]
    locks = [{"span": {"key": key}, "created": token} for key, token in holding.locks]
    request = {
        "collection": draft.collection,
        "conditions": [*reads, *locks, *edit.conditions],
        "then": edit.then,
        "otherwise": [*holding.lock_reads(), *edit.otherwise],
    }
    response = await transport.call("collections/edit", request, Effect.WRITE)
    results: list[Message] = response["results"]
    if response["succeeded"]:
        return results
    holding.check_locks(results[: len(locks)])
    raise edit.failure(results[len(locks) :]) or _wire.reads_have_changed()
