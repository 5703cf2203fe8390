"""Sends a call to one node after another, for as long as that is safe.

Invariants:
1. A write without an ID is sent again only if every earlier attempt was refused, or did not leave this machine in full.
2. A write is reported as not applied only if every attempt was, and every repetition that a proxy may have made.
3. A read is never reported as possibly applied.
"""

import enum
import functools
import logging
import math
import random
import time
import weakref
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar

from . import _direct, _wire
from ._attempt import CANNOT_CONNECT, CONFIRMED_FOR_S, Attempt, Plan, Stream, is_not_routed, of_read
from ._cache import Cache
from ._discovery import Discovery
from ._http import Connection
from ._methods import EFFECTS
from ._nodes import Node, Nodes
from ._routes import reads_plain_keys, routing_key
from ._runtime import Lane, Work
from ._sendings import Sendings, TicketSource
from ._shortcut import RAW_VALUES, Shortcut
from ._wire import Message
from .errors import AccessDeniedError, Error, NotAppliedError, OutcomeUnknownError, UnavailableError

if TYPE_CHECKING:
    # The blocking client does not import asyncio.
    from ._combining import Combiner

T = TypeVar("T")

log = logging.getLogger("kvnode")
log.addHandler(logging.NullHandler())

BACKOFF_MIN_S = 0.01
BACKOFF_MAX_S = 0.5
# How long a nearby node may take for a handshake or a health check. Two round trips are added.
STEP_TIMEOUT_S = 1.0
# The share of the timeout that one attempt of a repeatable call gets. A node reports a missing quorum after half.
ATTEMPT_SHARE = 0.55


class Effect(enum.Enum):
    """What a call changes, which decides whether it may be repeated."""

    READ = enum.auto()
    # A read that its caller can do without, so it ends as soon as a proxy does not route it.
    OPTIONAL_READ = enum.auto()
    IDEMPOTENT = enum.auto()
    WRITE = enum.auto()
    # A write whose outcome any node can tell, so that it need not wait for a silent one.
    COMMIT = enum.auto()
    # A commit whose first sending has an unknown outcome. No error of a later one changes that, so it goes on.
    REPEATED_COMMIT = enum.auto()


# A surplus call that only creates something that expires does no harm, so it is repeated and reported like a read.
_USUAL_EFFECTS = {
    method: Effect[{"EXPIRING": "READ", "DEDUPLICATED": "COMMIT"}.get(name, name)] for method, name in EFFECTS.items()
}


class Closeable(Protocol):
    async def close(self) -> None: ...


class _Call(Generic[T]):
    """What each attempt of a call sends. A call with a shortcut is received by `Attempt.finish`."""

    __slots__ = ("_body", "_method", "_raw", "_receive", "_request", "connection", "sendings")

    def __init__(
        self,
        method: str,
        request: Message,
        receive: Callable[[Attempt], Work[T]],
        sendings: Sendings | None,
        shortcut: Shortcut | None,
    ) -> None:
        self._method, self._request, self._receive, self.sendings = method, request, receive, sendings
        # The one on which the direct path has sent it, for the first attempt.
        self.connection: Connection | None = None
        self._raw = None if shortcut is None else shortcut.raw
        # A request with a wrong type has no raw form, so it fails here, before any attempt.
        self._body = _wire.dumps(request) if self._raw is None else b""

    def send(self, attempt: Attempt, limit_s: float) -> Work[T]:
        if self._raw is not None and RAW_VALUES in attempt.connection.features:
            start, body = self._raw
            receive: Any = Attempt.finish_value if start[0] == "G" else Attempt.finish
            return attempt.exchange(self._method, body, limit_s, receive, self.sendings, start)
        self._body = self._body or _wire.dumps(self._request)
        return attempt.exchange(self._method, self._body, limit_s, self._receive, self.sendings)


class Transport:
    """The calls of one client."""

    def __init__(
        self, nodes: Nodes, timeout_s: float, route_to_leader: bool, combiner: "Combiner | None" = None
    ) -> None:
        if not 0 < timeout_s < math.inf:
            raise ValueError("timeout must be a positive number of seconds")
        self.nodes = nodes
        self.runtime = nodes.runtime
        self.timeout_s = timeout_s
        self._discovery = Discovery(nodes) if route_to_leader else None
        self._combiner = combiner
        # The watches, leases and locks that end with the client.
        self.dependents: weakref.WeakSet[Closeable] = weakref.WeakSet()
        # Points for commits.
        self.points: Cache[str] = Cache()
        self._is_closing = self._is_closed = False

    async def close(self) -> None:
        self._is_closing = True
        try:
            await self.runtime.settle()
            for dependent in list(self.dependents):
                await dependent.close()
            await self.runtime.settle()
        finally:
            self._is_closed = True
            self.nodes.close()
            if self._combiner is not None:
                await self._combiner.close()
            await self.runtime.stop()

    def check_open(self) -> None:
        """Refuses a new dependent that `close` would miss."""
        if self._is_closing:
            raise RuntimeError("the client is closed")

    async def call(
        self,
        method: str,
        request: Message,
        effect: Effect | None = None,
        default_key: str | None = None,
        lane: Lane = Lane.ORDINARY,
        tickets: TicketSource | None = None,
        shortcut: Shortcut | None = None,
    ) -> Message:
        """Returns the response to a call. If the request names no key, it goes to the leader of `default_key`.

        `effect` is for a request that has another one than is usual for its method.
        """
        effect = effect or _USUAL_EFFECTS[method]
        key = (routing_key(request) or default_key) if self.nodes.members else None
        begun = None
        # The calls of tasks wait for slots, and may be combined.
        if shortcut is not None and (node := self.nodes.first(key)).slots is None:
            outcome = await _direct.call(node, method, request, shortcut.raw, effect is Effect.READ, self.timeout_s)
            if isinstance(outcome, dict):
                self._note_use()
                return outcome
            begun = None if outcome is None else (node, outcome)
        sendings = Sendings(tickets) if effect in (Effect.WRITE, Effect.COMMIT) else None
        try:
            response, _ = await self._run(
                method, request, key, effect, self.timeout_s, None, False, lane, Attempt.finish, sendings, shortcut, begun
            )
        except NotAppliedError:
            if sendings is not None:
                sendings.raise_if_in_doubt()
            raise
        return response

    async def timed_call(
        self,
        method: str,
        request: Message,
        effect: Effect,
        timeout_s: float,
        attempt_s: float | None = None,
        is_urgent: bool = False,
        default_key: str | None = None,
        lane: Lane = Lane.ORDINARY,
    ) -> tuple[Message, float]:
        """Also returns when the successful attempt was sent.

        `attempt_s` is for renewals. It limits every attempt, and the call does not wait behind the client's others.
        An urgent call leaves its first node sooner if that is silent.
        """
        key = (routing_key(request) or default_key) if self.nodes.members else None
        return await self._run(method, request, key, effect, timeout_s, attempt_s, is_urgent, lane, Attempt.finish)

    async def stream(self, method: str, request: Message) -> Stream:
        """Opens a stream, and waits for its first message. It is not routed: a node's watchers share one poll."""
        stream = await self._run(
            method, request, None, Effect.READ, self.timeout_s, None, True, Lane.ORDINARY, Stream.open
        )
        # A client that only watches must learn about new members too.
        stream.on_message = self._note_use
        return stream

    def _note_use(self) -> None:
        if self._discovery is not None and not self._is_closing:
            self._discovery.note_use()

    async def _run(
        self,
        method: str,
        request: Message,
        key: str | None,
        effect: Effect,
        timeout_s: float,
        attempt_s: float | None,
        is_urgent: bool,
        lane: Lane,
        receive: Callable[[Attempt], Work[T]],
        sendings: Sendings | None = None,
        shortcut: Shortcut | None = None,
        begun: tuple[Node, Connection] | None = None,
    ) -> T:
        if is_optional := effect is Effect.OPTIONAL_READ:
            effect = Effect.READ
        if effect is Effect.READ and self.nodes.spreads_reads and reads_plain_keys(method, request):
            key = None
        is_write = effect in (Effect.WRITE, Effect.COMMIT)
        is_repeated = effect is Effect.REPEATED_COMMIT
        call, combiner = _Call(method, request, receive, sendings, shortcut), self._combiner
        text = None if combiner is None or shortcut is None else combiner.encode(shortcut)
        is_item = shortcut is not None and bool(shortcut.collection)
        self._note_use()
        begun_at, call.connection = begun or (None, None)
        deadline = ((begun and begun[1].sent_at) or time.monotonic()) + timeout_s
        failures: dict[Node, Error] = {}
        refusal_took_s = 0.0
        rounds = 0
        while True:
            has_others = len(self.nodes.all()) > 1
            for node in self.nodes.for_call(key, None if call.connection is None else begun_at):
                if self._is_closed and call.connection is None:
                    raise RuntimeError("the client is closed")
                began = time.monotonic()
                if failures and began >= deadline:
                    raise _most_telling(failures, effect)
                # Every limit doubles when all nodes have failed, because they may only be slow.
                growth = 1 << min(rounds, 8)
                path_s = 2 * node.link.round_trip_s
                step_s = min((STEP_TIMEOUT_S + path_s) * growth, timeout_s)
                has_choice = rounds == 0 and has_others
                limit_s = max(deadline - began, step_s)
                if attempt_s is not None:
                    limit_s = min(limit_s, (attempt_s + path_s) * growth)
                elif is_repeated:
                    limit_s = min(limit_s, self.timeout_s)
                elif not is_write and (has_others or node.has_old_connection(CONFIRMED_FOR_S)):
                    # That leaves time for another node, or for a new connection.
                    limit_s = min(limit_s, timeout_s * ATTEMPT_SHARE * growth)
                # Another refusal would come too late, and "not applied" would become "outcome unknown".
                is_late = refusal_took_s > 0 and began + refusal_took_s >= deadline
                may_leave = has_others if is_repeated else has_choice and effect is not Effect.WRITE
                plan = Plan(
                    node,
                    min(step_s, limit_s),
                    may_leave,
                    is_urgent and may_leave and not failures,
                    is_write,
                    # A node that is not ready may still have a quorum for this key.
                    needs_ready=is_late or has_choice,
                    always_confirms=is_late,
                    lane=lane,
                )
                slot_due = deadline if attempt_s is None else None
                try:
                    if combiner is None or text is None or (sendings is not None and sendings.ticket):
                        result = await self._attempt(plan, call, slot_due, limit_s)
                    else:
                        singly = functools.partial(self._attempt, plan, call, slot_due, limit_s)
                        result = await combiner.attempt(plan, text, is_item, deadline, limit_s, singly)
                except Error as error:
                    if is_optional and is_not_routed(error):
                        raise
                    is_unknown = isinstance(error, OutcomeUnknownError)
                    if error.code == _wire.COMMIT_UNKNOWN or not (
                        is_unknown or is_repeated or _is_node_specific(error)
                    ):
                        raise
                    log.debug("%s failed at %s: %s: %s", method, node.target, error.code, error.cause)
                    self.nodes.avoid(node)
                    if is_unknown and is_write:
                        raise
                    if error.code == _wire.NO_QUORUM:
                        refusal_took_s = time.monotonic() - began
                    if node not in failures or _rank(failures[node], effect) <= _rank(error, effect):
                        failures[node] = error
                else:
                    if failures:
                        self.nodes.preferred = node
                    node.has_failed = False
                    return result
            pause_s = jittered(min(BACKOFF_MIN_S * 2 ** min(rounds, 8), BACKOFF_MAX_S))
            is_hopeless = all(isinstance(error, AccessDeniedError) for error in failures.values())
            if (is_hopeless and not is_repeated) or time.monotonic() + pause_s >= deadline:
                raise _most_telling(failures, effect)
            await self.runtime.sleep(pause_s)
            rounds += 1

    async def _attempt(self, plan: Plan, call: _Call[T], deadline: float | None, limit_s: float) -> T:
        """Sends a call on its own. One without a deadline does not wait for a slot."""
        sendings = call.sendings
        while True:
            with Attempt(self.nodes, plan.node, plan.may_leave, plan.is_urgent) as attempt:
                if deadline is not None:
                    if plan.node.slots is not None:
                        await attempt.wait_for_slot(plan.lane, deadline - time.monotonic())
                    # A node answers a call in its queue only after seconds, and must not count as silent for that.
                    if plan.lane is not Lane.QUEUE:
                        limit_s = plan.limit(limit_s, deadline - time.monotonic())
                if call.connection is None:
                    await attempt.prepare(plan)
                else:
                    attempt.take_over(call.connection)
                    call.connection = None
                if sendings is None or not sendings.lacks_ticket_for(attempt.connection):
                    return await call.send(attempt, limit_s)
                attempt.put_back()
            await sendings.get_ticket(limit_s)


def jittered(pause_s: float) -> float:
    """Lengthens a pause by up to half. It leaves the program's seeded generator alone."""
    return pause_s * random.SystemRandom().uniform(1, 1.5)


def _is_node_specific(error: Error) -> bool:
    """Whether another node, or the same one a little later, may accept a call that was not applied."""
    return error.code in _wire.TRANSIENT or error.code.startswith((CANNOT_CONNECT, "KV-TLS-"))


def _rank(error: Error, effect: Effect) -> int:
    if isinstance(error, OutcomeUnknownError):
        return 1 if effect is Effect.READ else 3
    return 0 if error.code == CANNOT_CONNECT else 2


def _most_telling(failures: dict[Node, Error], effect: Effect) -> Error:
    error = max(failures.values(), key=lambda error: _rank(error, effect))
    if error.code == CANNOT_CONNECT:
        causes = "; ".join(failure.cause for failure in failures.values())
        return UnavailableError(error.code, error.message, causes, error.fix)
    return of_read(error) if effect is Effect.READ and isinstance(error, OutcomeUnknownError) else error
