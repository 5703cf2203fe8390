"""Sends a call to one node after another, for as long as that is safe.

Invariants:
1. A write is sent again only if every earlier attempt was refused, or did not leave this machine in full.
2. A write is reported as not applied only if every attempt was.
3. A read is never reported as possibly applied.
"""

import contextlib
import enum
import http.client
import logging
import random
import ssl
import time
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Protocol, TypeVar

from . import _wire
from ._credentials import Credentials, tls_error
from ._nodes import Connection, Node, Nodes
from ._wire import Message
from .errors import AccessDeniedError, Error, OutcomeUnknownError, UnavailableError

T = TypeVar("T")

log = logging.getLogger("kvnode")
log.addHandler(logging.NullHandler())

BACKOFF_MIN_S = 0.01
BACKOFF_MAX_S = 0.5
# How long a nearby node may take for a handshake or a health check. Two round trips are added.
STEP_TIMEOUT_S = 1.0
# The share of the timeout that one attempt of a repeatable call gets. A node reports a missing quorum after half.
ATTEMPT_SHARE = 0.55
# A write is sent without a health check only on a connection that has answered within this time.
CONFIRMED_FOR_S = 5.0
# A request gets the time that it needs at 2 Mbit/s on top of the timeout.
BYTES_PER_S_MIN = 250_000
# The largest response has 64 MiB of values, and JSON can escape a byte as six.
RESPONSE_BYTES_MAX = 512 << 20
# Nodes send progress every five seconds. A stream that is silent for this long is abandoned.
SILENCE_MAX_S = 12.0

CANNOT_CONNECT = "KV-CONN-001"
NO_RESPONSE = "KV-OP-006"
UNAVAILABLE_FIX = "retry later; 'kvnode status' names missing nodes"
UNKNOWN_FIX = "read the key before retrying: the operation may have been applied"
BROKEN = (OSError, http.client.HTTPException)


class Effect(enum.Enum):
    """What a call changes, which decides whether it may be repeated."""

    READ = enum.auto()
    IDEMPOTENT = enum.auto()
    WRITE = enum.auto()


class Closeable(Protocol):
    def close(self) -> None: ...


@dataclass(frozen=True)
class _Attempt:
    node: Node
    connection: Connection
    response: http.client.HTTPResponse
    sent_at: float

    def close(self) -> None:
        self.response.close()
        self.connection.close()


class Stream:
    """The messages of a watch at one node."""

    def __init__(self, attempt: _Attempt) -> None:
        self._attempt = attempt
        self.node = attempt.node
        self.first = self._read()
        attempt.connection.socket.settimeout(SILENCE_MAX_S + 2 * self.node.round_trip_s)

    def _read(self) -> Message:
        line = self._attempt.response.readline(RESPONSE_BYTES_MAX)
        if not line.endswith(b"\n"):
            raise ConnectionError("the stream has ended")
        return _parse(self.node, 200, line)

    def read(self) -> Message:
        """Waits for the next message."""
        try:
            with _awaiting_response(self.node):
                return self._read()
        except OutcomeUnknownError as error:
            raise _of_read(error) from error

    def interrupt(self) -> None:
        self._attempt.connection.interrupt()

    def close(self) -> None:
        self._attempt.close()


class Transport:
    """The calls of one client."""

    def __init__(self, nodes: Nodes, credentials: Credentials, timeout_s: float) -> None:
        self.nodes = nodes
        self.timeout_s = timeout_s
        # The watches, leases and locks that end with the client.
        self.dependents: weakref.WeakSet[Closeable] = weakref.WeakSet()
        self._credentials = credentials
        self._is_closed = False

    def close(self) -> None:
        try:
            for dependent in list(self.dependents):
                dependent.close()
        finally:
            self._is_closed = True
            self.nodes.disconnect()

    def call(self, method: str, request: Message, effect: Effect) -> Message:
        """Returns the response to a call."""
        return self.timed_call(method, request, effect, self.timeout_s)[0]

    def timed_call(
        self, method: str, request: Message, effect: Effect, timeout_s: float, attempt_s: float | None = None
    ) -> tuple[Message, float]:
        """Also returns when the successful attempt was sent. `attempt_s` is how soon a silent node is given up."""
        return self._run(method, request, effect, timeout_s, attempt_s, lambda sent: (_finish(sent), sent.sent_at))

    def stream(self, method: str, request: Message) -> Stream:
        """Opens a stream, and waits for its first message."""
        return self._run(method, request, Effect.READ, self.timeout_s, None, Stream)

    def _run(
        self,
        method: str,
        request: Message,
        effect: Effect,
        timeout_s: float,
        attempt_s: float | None,
        receive: Callable[[_Attempt], T],
    ) -> T:
        body = _wire.dumps(request)
        deadline = time.monotonic() + timeout_s
        failures: dict[Node, Error] = {}
        refusal_took_s = 0.0
        rounds = 0
        while True:
            nodes = self.nodes.in_order()
            for node in nodes:
                if self._is_closed:
                    raise RuntimeError("the client is closed")
                began = time.monotonic()
                if failures and began >= deadline:
                    raise _most_telling(failures, effect)
                # Every limit doubles when all nodes have failed, because they may only be slow.
                growth = 1 << min(rounds, 8)
                step_s = min((STEP_TIMEOUT_S + 2 * node.round_trip_s) * growth, timeout_s)
                limit_s = max(deadline - began, step_s)
                if attempt_s is not None:
                    limit_s = min(limit_s, (attempt_s + 2 * node.round_trip_s) * growth)
                elif effect is not Effect.WRITE and (len(nodes) > 1 or node.has_old_connection(CONFIRMED_FOR_S)):
                    # That leaves time for another node, or for a new connection.
                    limit_s = min(limit_s, timeout_s * ATTEMPT_SHARE * growth)
                # Another refusal would come too late, and "not applied" would become "outcome unknown".
                is_late = refusal_took_s > 0 and began + refusal_took_s >= deadline
                # A node that is not ready may still have a quorum for this key.
                needs_ready = is_late or (rounds == 0 and len(nodes) > 1)
                try:
                    connection = self._connect(node, min(step_s, limit_s), effect is Effect.WRITE, needs_ready, is_late)
                    result = self._exchange(node, connection, method, body, limit_s, receive)
                except Error as error:
                    is_unknown = isinstance(error, OutcomeUnknownError)
                    if error.code == _wire.COMMIT_UNKNOWN or not (is_unknown or _is_node_specific(error)):
                        raise
                    log.debug("%s failed at %s: %s: %s", method, node.target, error.code, error.cause)
                    self.nodes.avoid(node)
                    if is_unknown and effect is Effect.WRITE:
                        raise
                    if error.code == _wire.NO_QUORUM:
                        refusal_took_s = time.monotonic() - began
                    if node not in failures or _rank(failures[node], effect) <= _rank(error, effect):
                        failures[node] = error
                else:
                    if failures:
                        self.nodes.preferred = node
                    return result
            pause_s = jittered(min(BACKOFF_MIN_S * 2 ** min(rounds, 8), BACKOFF_MAX_S))
            is_hopeless = all(isinstance(error, AccessDeniedError) for error in failures.values())
            if is_hopeless or time.monotonic() + pause_s >= deadline:
                raise _most_telling(failures, effect)
            time.sleep(pause_s)
            rounds += 1

    def _connect(self, node: Node, timeout_s: float, is_write: bool, needs_ready: bool, is_late: bool) -> Connection:
        """Returns a connection. For a write it checks the node's health, unless the connection has just been used.

        A paused node accepts connections, and so does a proxy whose node is down. A write could not fail over from
        there, because its outcome would be unknown.
        """
        with _before_sending(node), contextlib.ExitStack() as on_failure:
            connection = node.take(self._credentials, timeout_s)
            on_failure.callback(connection.close)
            if is_write and (is_late or time.monotonic() - connection.answered_at > CONFIRMED_FOR_S):
                connection.socket.settimeout(timeout_s)
                connection.http.request("GET", "/readyz")
                with connection.http.getresponse() as response:
                    response.read(1 << 16)
                    if response.status >= 500 and needs_ready:
                        raise ConnectionError("it is not ready")
                    is_spent = response.will_close or not response.isclosed()
                if is_spent:
                    connection.close()
                    connection = Connection(node.target, self._credentials, timeout_s)
            on_failure.pop_all()
            return connection

    def _exchange(
        self,
        node: Node,
        connection: Connection,
        method: str,
        body: bytes,
        timeout_s: float,
        receive: Callable[[_Attempt], T],
    ) -> T:
        """Sends a request. The timeout starts again whenever a part of the response arrives."""
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(connection.close)
            headers = {"Content-Type": "application/json", **self._credentials.headers()}
            with _before_sending(node):
                connection.socket.settimeout(timeout_s + len(body) / BYTES_PER_S_MIN)
                sent_at = time.monotonic()
                try:
                    connection.http.request("POST", f"/kvnode/v1/{method}", body, headers)
                except (ConnectionError, ssl.SSLError):
                    _raise_early_refusal(node, connection)
                    raise
            with _awaiting_response(node):
                attempt = _Attempt(node, connection, connection.http.getresponse(), sent_at)
                on_failure.callback(attempt.close)
                if attempt.response.status == 200:
                    result = receive(attempt)
                    on_failure.pop_all()
                    return result
                answer = _read_body(attempt.response)
            on_failure.pop_all()
        node.put_back(connection)
        raise _refusal(node, attempt.response.status, answer)


def jittered(pause_s: float) -> float:
    """Lengthens a pause by up to half. It leaves the program's seeded generator alone."""
    return pause_s * random.SystemRandom().uniform(1, 1.5)


def _finish(attempt: _Attempt) -> Message:
    message = _parse(attempt.node, 200, _read_body(attempt.response))
    attempt.node.put_back(attempt.connection)
    return message


def _read_body(response: http.client.HTTPResponse) -> bytes:
    if response.length is not None and response.length <= RESPONSE_BYTES_MAX:
        return response.read()
    body = bytearray()
    while part := response.read(1 << 20):
        body += part
        if len(body) > RESPONSE_BYTES_MAX:
            raise ConnectionError(f"the response exceeds {RESPONSE_BYTES_MAX} bytes")
    return bytes(body)


def _parse(node: Node, status: int, body: bytes) -> Message:
    with contextlib.suppress(ValueError):
        if "error" not in (message := _wire.loads(body)):
            return message
    raise _refusal(node, status, body)


def _refusal(node: Node, status: int, body: bytes) -> Error:
    """Returns the error in a response. Only a node's own report proves that a write was not applied."""
    with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError):
        return _wire.error_of(_wire.loads(body)["error"])
    cause = f"{node.target} answered with the status {status} and {body[:100]!r}"
    fix = "check that the endpoint is the client port of a kvnode, and any proxy in between"
    if status in (401, 403):
        return AccessDeniedError("KV-CONN-004", "the endpoint rejected the call", cause, fix)
    return OutcomeUnknownError("KV-CONN-002", "the response is not from a kvnode", cause, fix)


def _raise_early_refusal(node: Node, connection: Connection) -> None:
    """Raises the reason that a node has given, if any, for closing the connection in the middle of a request."""
    with contextlib.suppress(ConnectionError, http.client.HTTPException), connection.http.getresponse() as response:
        error = _refusal(node, response.status, _read_body(response))
        if not isinstance(error, OutcomeUnknownError):
            raise error


@contextlib.contextmanager
def _before_sending(node: Node) -> Iterator[None]:
    """Translates the failures of a connection while the node cannot have the whole request."""
    try:
        yield
    except BROKEN as error:
        node.disconnect()
        refusal = tls_error(str(node.target), error) if isinstance(error, ssl.SSLError) else None
        fix = "check the endpoints, and that the nodes run"
        cause = f"{node.target}: {_describe(error)}"
        raise refusal or UnavailableError(CANNOT_CONNECT, "cannot connect to any node", cause, fix) from error


@contextlib.contextmanager
def _awaiting_response(node: Node) -> Iterator[None]:
    """Translates the failures of a connection after the request was sent."""
    try:
        yield
    except BROKEN as error:
        node.disconnect()
        refusal = tls_error(str(node.target), error) if isinstance(error, ssl.SSLError) else None
        # With TLS 1.3, a client learns only now that the handshake has failed.
        if refusal is not None and refusal.code == "KV-TLS-008":
            raise refusal from error
        if isinstance(error, TimeoutError):
            code, message = "KV-OP-002", "the request timed out; the operation may or may not have been applied"
        else:
            code, message = "KV-CONN-003", "the connection broke before the response arrived"
        raise OutcomeUnknownError(code, message, f"{node.target}: {_describe(error)}", UNKNOWN_FIX) from error


def _describe(error: Exception) -> str:
    return "it does not speak HTTP" if type(error) is http.client.BadStatusLine else str(error) or type(error).__name__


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
    return _of_read(error) if effect is Effect.READ and isinstance(error, OutcomeUnknownError) else error


def _of_read(error: OutcomeUnknownError) -> UnavailableError:
    if error.code in ("KV-OP-002", "KV-CONN-003", "KV-NODE-003"):
        return UnavailableError(NO_RESPONSE, "the call got no response", error.cause, UNAVAILABLE_FIX)
    return UnavailableError(error.code, error.message, error.cause, error.fix, error.facts)
