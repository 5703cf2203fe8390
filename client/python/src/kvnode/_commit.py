"""Commits a transaction of plain keys, of a collection, or of both, at most once.

Invariants:
1. The ID, the point and the call are chosen before the first sending, and never change.
2. A response is the verdict for all sendings. An error speaks only for the sending that it answers.
3. A commit that writes raises a conflict, after which its function runs again, only if a response has denied it.
"""

import contextlib
import time

from . import _legacy_commit, _wire
from ._cache import Stopwatch
from ._draft import Draft, Results
from ._log import new_commit_id, raise_failure
from ._points import LARGE_COMMIT_BYTES, Decider, Reservation
from ._runtime import Lane
from ._transport import Effect, Transport
from ._wire import Message
from .errors import ConflictError, Error, OutcomeUnknownError, RejectedError, UnavailableError

METHOD = "transactions/commit"
# A reservation also expires by itself, so releasing it must not delay the caller for long.
RELEASE_TIMEOUT_S = 2.0


async def commit(transport: Transport, draft: Draft) -> Results:
    """Returns if the commit was applied. A `NotAppliedError` means that it never will be."""
    request = _request(draft)
    draft.size_bytes = len(_wire.dumps(request))
    decider = Decider(transport, draft.collection, draft.first_written_key or "")
    if (point := await _choose_point(transport, draft, decider)) is None:
        if _needs_commit_call(draft):
            message = "the ring cannot commit plain keys together with a collection or a lock, or hold a lease"
            cause = f"it is below feature level 6, or {draft.collection!r} is the service registry"
            raise RejectedError("KV-BAK-013", message, cause, "upgrade all nodes and run 'kvnode upgrade finish'")
        return await _legacy_commit.commit(transport, draft)

    age = Stopwatch()
    try:
        response = await _send(transport, draft, {**request, "commit_id": new_commit_id(), "point": point}, decider)
    except OutcomeUnknownError as error:
        if error.code == _wire.COMMIT_UNKNOWN:
            # The ring may have been restored, and would then refuse the other points too.
            transport.points.clear()
            if not draft.has_writes:
                raise _wire.not_committed("the ring no longer accepts its point") from error
        raise
    # If the log has stood for the point, the next one belongs to an unknown partition.
    if point and "next_point" in response:
        decider.remember(response["next_point"], age)
    return _verdict(draft, response)


def _request(draft: Draft) -> Message:
    request: Message = {"conflicts": draft.conflicts}
    if draft.log is not None:
        request["log"] = draft.log.encoded
        request["operations"] = [operation._for_plain_key() for operation in draft.operations]
    if draft.collection:
        request["collection"] = draft.collection
        request["reads"] = [{"key": key, "changed": changed} for key, changed in draft.reads.items()]
        request["holding"] = draft.holding.guards()
    if (edit := draft.edit) is not None:
        request["edit"] = {"conditions": edit.conditions, "then": edit.then, "otherwise": edit.otherwise}
    return request


def _needs_commit_call(draft: Draft) -> bool:
    return bool(draft.collection) and (draft.log is not None or bool(draft.holding.leases))


async def _choose_point(transport: Transport, draft: Draft, decider: Decider) -> str | None:
    """Returns an empty point if the log stands for it, and None if the ring lacks `Commit`."""
    if draft.reservation is not None:
        if draft.reservation.serves(draft.size_bytes):
            return draft.reservation.point
        await release(transport, draft.reservation)
    is_small = draft.size_bytes < LARGE_COMMIT_BYTES
    if is_small and not draft.collection and draft.log is not None and draft.log.stands_for_point:
        return ""
    if decider.lacks_commit and not _needs_commit_call(draft):
        return None
    return await decider.point(draft.size_bytes)


async def _send(transport: Transport, draft: Draft, request: Message, decider: Decider) -> Message:
    key, lane = decider.routing_key, Lane.TURN if draft.conflicts else Lane.COMMIT
    if not draft.has_writes:
        return await transport.call(METHOD, request, Effect.READ, key, lane)
    try:
        return await transport.call(METHOD, request, Effect.COMMIT, key, lane)
    except ConflictError as error:
        if error.code != _wire.TRANSACTION_CONFLICT:
            raise
        # A proxy may have repeated the request, so this must not make the function run again.
        raise UnavailableError(error.code, error.message, error.cause, error.fix, error.facts) from error
    except OutcomeUnknownError as unknown:
        if unknown.code == _wire.COMMIT_UNKNOWN:
            raise
        timeout_s = max(draft.deadline - time.monotonic(), 2 * transport.timeout_s)
        try:
            effect = Effect.REPEATED_COMMIT
            return (await transport.timed_call(METHOD, request, effect, timeout_s, default_key=key, lane=lane))[0]
        except Error as error:
            if error.code == _wire.COMMIT_UNKNOWN:
                raise
            raise unknown from error


def _verdict(draft: Draft, response: Message) -> Results:
    results = Results(response["results"], response["edit"]["results"] if "edit" in response else ())
    if response["committed"]:
        return results
    denial = _wire.error_of_operation(response["denial"], is_denial=True)
    if denial.code != _wire.TRANSACTION_CONFLICT:
        raise_failure(draft.operations, results.plain)
        if draft.edit is not None and (failure := draft.edit.failure(results.edit)) is not None:
            raise failure
    raise denial


async def release(transport: Transport, reservation: Reservation) -> None:
    """Ends a reservation with an empty commit, which logs nothing."""
    request = {"commit_id": new_commit_id(), "point": reservation.point}
    timeout_s = min(RELEASE_TIMEOUT_S, transport.timeout_s)
    with contextlib.suppress(Error):
        key = reservation.collection
        await transport.timed_call(METHOD, request, Effect.READ, timeout_s, default_key=key, lane=Lane.TURN)
