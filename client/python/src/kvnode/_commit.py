"""Commits a transaction of plain keys, of a collection, or of both, at most once.

Invariants:
1. The ID, the point and the call are chosen before the first sending, and never change.
2. A response is the verdict for all sendings. An error speaks only for the sending that it answers.
3. A commit that writes raises a conflict, after which its function runs again, only if a response has denied it.
"""

import base64
import contextlib
import os
import time
from dataclasses import dataclass, field

from . import _wire
from ._cache import Stopwatch
from ._holding import Holding
from ._log import PlainLog, Turn
from ._points import LARGE_COMMIT_BYTES, Decider, Reservation
from ._runtime import Lane
from ._transport import Effect, Transport
from ._wire import Message
from .errors import ConflictError, Error, OutcomeUnknownError, UnavailableError

METHOD = "transactions/commit"
# A reservation also expires by itself, so releasing it must not delay the caller for long.
RELEASE_TIMEOUT_S = 2.0


@dataclass
class Draft:
    """What one attempt commits. It has no ID and no point yet.

    Attributes:
        holding: The locks and leases that must be held.
        log: The log of the plain keys, or None if the attempt has used none.
        operations: Further operations on plain keys, then the collection's log, and further operations there.
        least_written_key: The plain key that decides. Were it the first written one, opposite transfers would deadlock.
        collection: The collection of `holding` and of the operations. It is empty if the attempt has used none.
        reservation: The keys that the attempt has reserved. The commit releases them.
        size_bytes: The size of the request, once it has been built.
    """

    turn: Turn
    holding: Holding
    log: PlainLog | None = None
    operations: list[Message] = field(default_factory=list)
    has_writes: bool = False
    least_written_key: str = ""
    collection: str = ""
    reservation: Reservation | None = None
    size_bytes: int = 0


async def commit(transport: Transport, draft: Draft) -> list[Message]:
    """Returns the results, which a lost response leaves empty. A `NotAppliedError` means that it will never apply."""
    request: Message = {"conflicts": draft.turn.conflicts, "operations": draft.operations}
    if draft.log is not None:
        request["log"] = draft.log.encoded
    if draft.collection:
        request.update(collection=draft.collection, holding=draft.holding.guards())
    draft.size_bytes = len(_wire.dumps(request))
    decider = Decider(transport, draft.collection, draft.least_written_key)
    point, age = await _choose_point(transport, draft, decider), Stopwatch()
    try:
        response = await _send(transport, draft, {**request, "commit_id": _new_commit_id(), "point": point}, decider)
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
    if not response["committed"]:
        raise _wire.error_of_operation(response["denial"], is_denial=True)
    results: list[Message] = response["results"]
    return results


def _new_commit_id() -> str:
    return base64.b64encode(os.urandom(16)).decode()


async def _choose_point(transport: Transport, draft: Draft, decider: Decider) -> str:
    """Returns an empty point if the log stands for it."""
    if draft.reservation is not None:
        if draft.reservation.serves(draft.size_bytes):
            return draft.reservation.point
        await release(transport, draft.reservation)
    is_small = draft.size_bytes < LARGE_COMMIT_BYTES
    if is_small and not draft.collection and draft.log is not None and draft.log.stands_for_point:
        return ""
    return await decider.point(draft.size_bytes, draft.turn)


async def _send(transport: Transport, draft: Draft, request: Message, decider: Decider) -> Message:
    key, lane = decider.routing_key, draft.turn.lane(Lane.COMMIT)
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
        timeout_s = max(draft.turn.deadline - time.monotonic(), 2 * transport.timeout_s)
        try:
            effect = Effect.REPEATED_COMMIT
            return (await transport.timed_call(METHOD, request, effect, timeout_s, default_key=key, lane=lane))[0]
        except Error as error:
            if error.code == _wire.COMMIT_UNKNOWN:
                raise
            raise unknown from error


async def release(transport: Transport, reservation: Reservation) -> None:
    """Ends a reservation with an empty commit, which logs nothing."""
    request = {"commit_id": _new_commit_id(), "point": reservation.point}
    timeout_s = min(RELEASE_TIMEOUT_S, transport.timeout_s)
    with contextlib.suppress(Error):
        key = reservation.collection
        await transport.timed_call(METHOD, request, Effect.READ, timeout_s, default_key=key, lane=Lane.TURN)
