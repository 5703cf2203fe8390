"""The direct path of a blocking call: a small request on a healthy connection, and a response that arrives at once.

It decides nothing. If anything else happens, the retry loop takes over the request as its first attempt.

Invariants:
1. It uses only a connection that needs no health check, no identification and no ticket.
2. A request that it has sent in full is answered, or handed over with all bytes that have arrived.
"""

import re
import time
import weakref

from . import _wire
from ._attempt import CONFIRMED_FOR_S, JSON_HEADER, raw_value
from ._http import Connection
from ._nodes import Node
from ._shortcut import RAW_VALUES
from ._socket import SILENCE_TICK_S, raise_if_interruption
from ._wire import Message

# An idle socket takes so much without waiting.
BODY_BYTES_MAX = 8 << 10
# The head of a node's usual response. Any other header, such as `Connection: close`, needs the general parser.
USUAL_HEAD = re.compile(
    rb"HTTP/1\.1 200 OK\r\nContent-Type: (.*)\r\nCache-Control: no-store\r\nX-Content-Type-Options: nosniff\r\n"
    rb"(?:X-Kvnode-Key-Version: \d+\r\nCross-Origin-Resource-Policy: same-origin\r\n)?"
    rb"Content-Length: (\d{1,9})\r\nDate: .*\r\n\r\n"
)


async def call(
    node: Node, method: str, request: Message, raw: tuple[str, bytes] | None, is_read: bool, timeout_s: float
) -> Message | Connection | None:
    """Returns the response, or the connection on which it is awaited, or None if the node has no whole request."""
    start, body = raw or (f"POST /kvnode/v1/{method}", _wire.dumps(request))
    if node.has_failed or len(body) > BODY_BYTES_MAX:
        return None
    connection = node.take_idle(min(timeout_s, SILENCE_TICK_S), is_read)
    if connection is None:
        return None
    now = time.monotonic()
    is_known = RAW_VALUES in connection.features and node.expected_id in (None, connection.node_id)
    if not is_known or now - connection.answered_at > CONFIRMED_FOR_S:
        node.keep(connection)
        return None
    reference: weakref.ref[object] = weakref.ref(connection, node.attempts.discard)
    node.attempts.add(reference)
    part = b""
    try:
        try:
            headers = node.credentials.headers()
            await connection.request(start, headers if raw else headers + JSON_HEADER, body)
            connection.sent_at = now
            part = await connection.socket.receive()
        except OSError as error:
            raise_if_interruption(error)
    except BaseException:
        connection.close()
        raise
    finally:
        node.attempts.discard(reference)
    if connection.sent_at is None:
        connection.close()
        return None
    if (head := USUAL_HEAD.match(part)) and len(answer := part[head.end() :]) == int(head[2]):
        try:
            response = {"value": raw_value(head[1], answer)} if start[0] == "G" else _wire.loads(answer)
        except ValueError:
            pass
        else:
            connection.sent_at = None
            node.put_back(connection)
            node.link.note_answer(connection.answered_at - now)
            return response
    connection.unread(part)
    return connection
