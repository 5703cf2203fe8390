"""One attempt of a call at one node.

Invariants:
1. A failure is an `OutcomeUnknownError` if the node may have the whole request, and has not refused it.
2. However an attempt ends, its connection is closed, is idle again, or belongs to a stream.
3. A call reaches a discovered address only after the member has named itself on that connection, since the address may
   have passed to a node of another ring.
"""

import contextlib
import ssl
import time
import weakref
from collections.abc import Callable, Iterator
from typing import NamedTuple, TypeVar

from . import _health, _values, _wire
from ._credentials import tls_error
from ._http import Connection
from ._nodes import CONNECTIONS_MAX, Node, Nodes
from ._runtime import Lane, Work
from ._sendings import Sendings
from ._socket import BYTES_PER_S_MIN, raise_if_interruption
from ._wire import Message
from .errors import AccessDeniedError, Error, OutcomeUnknownError, UnavailableError

T = TypeVar("T")

# A write is sent without a health check only on a connection that has answered within this time.
CONFIRMED_FOR_S = 5.0
# Nodes send progress every five seconds. A stream that is silent for this long is abandoned, even at a healthy node.
SILENCE_MAX_S = 12.0
# An urgent attempt leaves a node that has sent nothing on any connection for this long. Two round trips are added.
URGENT_SILENCE_S = 0.5

CANNOT_CONNECT = "KV-CONN-001"
ENDPOINT_REJECTED = "KV-CONN-004"
NO_RESPONSE = "KV-OP-006"
JSON_HEADER = "Content-Type: application/json\r\n"
UNAVAILABLE_FIX = "retry later; 'kvnode status' names missing nodes"
UNKNOWN_FIX = "read the key before retrying: the operation may have been applied"


class Plan(NamedTuple):
    """Where and how a call makes one attempt."""

    node: Node
    # How long a handshake or a health check may take.
    step_s: float
    may_leave: bool
    is_urgent: bool
    is_write: bool
    # Whether a write's health check requires a ready node, and whether a connection that was just used gets one too.
    needs_ready: bool
    always_confirms: bool
    lane: Lane

    def limit(self, limit_s: float, left_s: float) -> float:
        """Shortens the wait for a response to the time that the call has left, but not below one step."""
        return min(limit_s, max(left_s, self.step_s))


class Attempt:
    """Its steps run in a `with` block. With `may_leave`, it gives up as soon as the node is found to be silent."""

    def __init__(self, nodes: Nodes, node: Node, may_leave: bool, is_urgent: bool) -> None:
        self.nodes = nodes
        self.node = node
        self._may_leave = may_leave
        self._is_urgent = is_urgent
        self._has_connection = False
        self._give_back_slot: Callable[[], None] | None = None

    def __enter__(self) -> "Attempt":  # noqa: PYI034 - typing.Self needs Python 3.11
        attempts = self.node.attempts
        self._reference: weakref.ref[object] = weakref.ref(self, attempts.discard)
        attempts.add(self._reference)
        return self

    def __exit__(self, *_: object) -> None:
        self.node.attempts.discard(self._reference)
        if self._has_connection:
            self.connection.close()
        if self._give_back_slot is not None:
            self._give_back_slot()

    async def wait_for_slot(self, lane: Lane, timeout_s: float) -> None:
        if (slots := self.node.slots) is not None:
            self._give_back_slot = await slots.take(lane, timeout_s)
            if self._give_back_slot is None:
                raise no_slot(self.node)

    def take_over(self, connection: Connection) -> None:
        """Continues where the direct path has sent the request."""
        self.connection: Connection = connection
        self._has_connection = True

    async def prepare(self, plan: Plan) -> None:
        """Gets a connection on which the request may be sent."""
        await self.connect(plan.step_s, not plan.is_write)
        if plan.is_write:
            await self.confirm(plan.needs_ready, plan.always_confirms)

    async def connect(self, timeout_s: float, is_repeatable: bool = False) -> None:
        node = self.node
        connection = node.take_idle(timeout_s, is_repeatable)
        if connection is None:
            with _before_sending(node):
                connection = await self.nodes.connect(node, timeout_s)
        self.connection, self._has_connection = connection, True
        if node.expected_id is not None and connection.node_id != node.expected_id:
            await self.identify(node.expected_id)

    async def identify(self, member: str) -> None:
        """Fails unless the connection leads to this member. Few users may read the status, so it lists members."""
        connection = self.connection
        with _before_sending(self.node):
            if connection.node_id is None:
                headers = JSON_HEADER + self.nodes.credentials.headers()
                await connection.request("POST /kvnode/v1/cluster/members", headers, b"{}")
                if (status := await connection.read_status()) != 200:
                    raise ConnectionError(f"it refuses to list the members, with the status {status}")
                with contextlib.suppress(ValueError, LookupError, TypeError):
                    connection.node_id = _wire.own_id(_wire.loads(await connection.read_body())["members"])
            if connection.node_id != member or not connection.is_reusable():
                raise ConnectionError(f"it does not answer as the member {member}")

    async def is_ready(self) -> bool:
        with _before_sending(self.node):
            return await _health.is_ready(self.connection)

    async def confirm(self, needs_ready: bool, always: bool) -> None:
        """Checks the node's health before a write, unless the connection has just been used.

        A paused node accepts connections, and so does a proxy whose node is down. A write could not fail over from
        there, because its outcome would be unknown.
        """
        if always or time.monotonic() - self.connection.answered_at > CONFIRMED_FOR_S:
            with _before_sending(self.node):
                if not await _health.is_ready(self.connection) and needs_ready:
                    raise ConnectionError("it is not ready")
                if not self.connection.is_reusable():
                    checked = self.connection
                    checked.close()
                    self.connection = await self.nodes.connect(self.node, checked.socket.timeout_s)
                    self.connection.is_direct = checked.is_direct
                    if self.node.expected_id is not None:
                        await self.identify(self.node.expected_id)

    async def exchange(
        self,
        method: str,
        body: bytes,
        timeout_s: float,
        receive: Callable[["Attempt"], Work[T]],
        sendings: Sendings | None = None,
        raw_start: str = "",
    ) -> T:
        """Sends a request. The timeout starts again whenever a part of the response arrives.

        `raw_start` has the HTTP method and the path for a body that is not JSON.
        """
        node, connection = self.node, self.connection
        headers = self.nodes.credentials.headers()
        if not raw_start:
            headers += JSON_HEADER
        if sendings is not None:
            headers += sendings.headers()
        connection.socket.timeout_s = timeout_s + len(body) / BYTES_PER_S_MIN
        connection.socket.on_silence = self._on_silence
        sent_at, connection.sent_at = connection.sent_at, None
        self._sent_at = time.monotonic() if sent_at is None else sent_at
        try:
            if sent_at is None:
                await connection.request(raw_start or f"POST /kvnode/v1/{method}", headers, body)
        except OSError as error:
            with _before_sending(node):
                if isinstance(error, (ConnectionError, ssl.SSLError)):
                    await _raise_early_refusal(node, connection)
                raise
        try:
            if (status := await connection.read_status()) == 200:
                return await receive(self)
            answer = await connection.read_body()
        except OSError as error:
            raise _after_sending(node, error) from error
        refusal = _refusal(node, status, answer)
        if sendings is not None:
            sendings.note_refusal(connection, refusal)
        self.put_back()
        raise refusal

    def _on_silence(self, since: float) -> None:
        if self._may_leave:
            _health.leave_if_silent(self.node, since)
        node = self.node
        if self._is_urgent and node.link.active_until < since:
            if node.checked_at < since:
                node.check_due = since
            elif time.monotonic() >= since + URGENT_SILENCE_S + 2 * node.link.round_trip_s:
                raise TimeoutError("timed out")
        _health.suspect(self.nodes, node)

    def detach(self) -> Connection:
        """Hands over the connection, which then outlasts the attempt."""
        self._has_connection = False
        return self.connection

    def put_back(self) -> None:
        self.node.put_back(self.detach())

    async def finish(self) -> tuple[Message, float]:
        """Returns the response, and when the request was sent."""
        return self._finish_with(parse(self.node, await self.connection.read_body()))

    async def finish_value(self) -> tuple[Message, float]:
        """The same for a response whose body is the value itself."""
        body, kind = await self.connection.read_body(), self.connection.fields.get(b"content-type")
        try:
            value = raw_value(kind, body)
        except ValueError:
            raise ConnectionError("the value in the response is malformed") from None
        return self._finish_with({"value": value})

    def _finish_with(self, message: Message) -> tuple[Message, float]:
        self.node.link.note_answer(time.monotonic() - self._sent_at)
        self.put_back()
        return message, self._sent_at


class Stream:
    """The messages of a watch at one node."""

    def __init__(self, attempt: Attempt, first: Message) -> None:
        self.node = attempt.node
        self.first = first
        # The size of the message that `read` has last returned.
        self.message_bytes = 0
        self.on_message: Callable[[], None] = lambda: None
        self._nodes = attempt.nodes
        self._opened_at = time.monotonic()
        self._connection = attempt.detach()
        self._connection.socket.timeout_s = SILENCE_MAX_S + 2 * self.node.link.round_trip_s
        self._connection.socket.on_silence = self._on_silence

    @staticmethod
    async def open(attempt: Attempt) -> "Stream":
        return Stream(attempt, parse(attempt.node, await attempt.connection.read_line()))

    def _on_silence(self, since: float) -> None:
        _health.leave_if_silent(self.node, since)
        if self.node.unready_at > self._opened_at:
            raise TimeoutError("it is no longer ready")
        _health.suspect(self._nodes, self.node)

    async def read(self) -> Message:
        """Waits for the next message."""
        try:
            try:
                line = await self._connection.read_line()
            except OSError as error:
                raise _after_sending(self.node, error) from error
            message, self.message_bytes = parse(self.node, line), len(line)
        except OutcomeUnknownError as error:
            raise of_read(error) from error
        self.on_message()
        return message

    def interrupt(self) -> None:
        self._connection.socket.interrupt()

    def close(self) -> None:
        self._connection.close()


def raw_value(content_type: bytes | None, body: bytes) -> object:
    if content_type == b"application/octet-stream":
        return body
    return _values.parse(body.decode()) if content_type == b"application/json" else body.decode()


def parse(node: Node, body: bytes) -> Message:
    try:
        if "error" not in (message := _wire.loads(body)):
            return message
    except ValueError:
        pass
    raise _refusal(node, 200, body)


def _refusal(node: Node, status: int, body: bytes) -> Error:
    """Returns the error in a response. Only a node's own report proves that a write was not applied."""
    with contextlib.suppress(ValueError, LookupError, TypeError, AttributeError):
        return _wire.error_of(_wire.loads(body)["error"])
    cause = f"{node.target} answered with the status {status} and {body[:100]!r}"
    fix = "check that the endpoint is the client port of a kvnode, and any proxy in between"
    if status in (401, 403):
        return AccessDeniedError(ENDPOINT_REJECTED, "the endpoint rejected the call", cause, fix)
    return OutcomeUnknownError("KV-CONN-002", "the response is not from a kvnode", cause, fix, {"status": str(status)})


async def _raise_early_refusal(node: Node, connection: Connection) -> None:
    """Raises the reason that a node has given, if any, for closing the connection in the middle of a request."""
    with contextlib.suppress(ConnectionError):
        error = _refusal(node, await connection.read_status(), await connection.read_body())
        if not isinstance(error, OutcomeUnknownError):
            raise error


@contextlib.contextmanager
def _before_sending(node: Node) -> Iterator[None]:
    """Translates the failures of a connection while the node cannot have the whole request."""
    try:
        yield
    except OSError as error:
        raise_if_interruption(error)
        node.disconnect()
        refusal = tls_error(str(node.target), error) if isinstance(error, ssl.SSLError) else None
        fix = "check the endpoints, and that the nodes run"
        cause = f"{node.target}: {_describe(error)}"
        raise refusal or UnavailableError(CANNOT_CONNECT, "cannot connect to any node", cause, fix) from error


def _after_sending(node: Node, error: OSError) -> Error:
    """Translates the failure of a connection after the request was sent."""
    raise_if_interruption(error)
    node.disconnect()
    refusal = tls_error(str(node.target), error) if isinstance(error, ssl.SSLError) else None
    # With TLS 1.3, a client learns only now that the handshake has failed.
    return refusal if refusal is not None and refusal.code == "KV-TLS-008" else no_response(node, error)


def no_response(node: Node, error: OSError) -> OutcomeUnknownError:
    if isinstance(error, TimeoutError):
        code, message = "KV-OP-002", "the request timed out; the operation may or may not have been applied"
    else:
        code, message = "KV-CONN-003", "the connection broke before the response arrived"
    return OutcomeUnknownError(code, message, f"{node.target}: {_describe(error)}", UNKNOWN_FIX)


def is_not_routed(error: Error) -> bool:
    """Whether it is the answer of a proxy that passes only the methods that it knows, unless that answers with 403."""
    return error.facts.get("status") in ("404", "405")


def no_slot(node: Node) -> UnavailableError:
    cause = f"{CONNECTIONS_MAX} other calls of this client are waiting for {node.target}"
    fix = "start fewer calls at once, or pass a longer timeout to Client"
    return UnavailableError("KV-OP-003", "the call was not sent in time", cause, fix)


def _describe(error: Exception) -> str:
    return str(error) or type(error).__name__


def of_read(error: OutcomeUnknownError) -> UnavailableError:
    if error.code in ("KV-OP-002", "KV-CONN-003", "KV-NODE-003"):
        return UnavailableError(NO_RESPONSE, "the call got no response", error.cause, UNAVAILABLE_FIX)
    return UnavailableError(error.code, error.message, error.cause, error.fix, error.facts)
