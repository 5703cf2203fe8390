"""The client's side of HTTP/1.1 (RFC 9112), because the standard library has none for asyncio.

Invariant: a response that is malformed, too large or shorter than it has announced is a ConnectionError.
"""

import math
import re
from collections.abc import Awaitable, Callable

from ._socket import Socket

LINE_BYTES_MAX = 64 << 10
FIELDS_MAX = 100
# The largest response has 64 MiB of values, and JSON can escape a byte as six.
RESPONSE_BYTES_MAX = 512 << 20

HEAD_END = re.compile(rb"\n\r?\n")
# The headers that the client uses, in a head in lower case.
FIELD = re.compile(rb"\n(con[a-z-]+|transfer-encoding|server|x-kvnode-[a-z-]+):[ \t]*((?:[^\r\n]*[^\s])?)")
STATUS_LINE = re.compile(rb"http/1\.([01]) (\d{3})\b")
CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(;|$)")
# An HTTP proxy must not pass this on. A node that receives it unchanged says so in its response.
DIRECT_PROBE = "Connection: keep-alive, x-kvnode-direct\r\n"
NOT_HTTP = "it does not speak HTTP"
CLOSED = "the node has closed the connection"


class _Buffer:
    """Reads lines and parts from a source, which returns no bytes at its end."""

    def __init__(self) -> None:
        self.unread = bytearray()

    def take(self, count: int) -> bytes:
        taken = bytes(self.unread[:count])
        del self.unread[:count]
        return taken

    async def part(self, source: Callable[[], Awaitable[bytes]], bytes_max: int) -> bytes:
        if not self.unread:
            if len(part := await source()) <= bytes_max:
                return part
            self.unread += part
        return self.take(bytes_max)

    async def line(self, source: Callable[[], Awaitable[bytes]], bytes_max: int) -> bytes:
        searched = 0
        while (end := self.unread.find(b"\n", searched)) < 0:
            if (searched := len(self.unread)) > bytes_max:
                raise ConnectionError(f"a line of the response exceeds {bytes_max} bytes")
            if not (part := await source()):
                raise ConnectionError(CLOSED)
            self.unread += part
        return self.take(end + 1).rstrip(b"\r\n")


class Connection:
    """It carries one call at a time."""

    def __init__(self, socket: Socket, authority: str) -> None:
        self.socket = socket
        self.answered_at = -math.inf
        # When the direct path has sent a request, until an attempt takes that over.
        self.sent_at: float | None = None
        # The ID of the node at its other end, if that was asked.
        self.node_id: str | None = None
        # Whether the node has confirmed that no HTTP proxy is in between, which could repeat a request.
        self.is_direct = False
        # What that node has announced. Behind a proxy, the next request could reach an older one.
        self.features: list[bytes] = []
        self._probe = DIRECT_PROBE
        # Those headers of the latest response that the client uses.
        self.fields: dict[bytes, bytes] = {}
        self._head = f" HTTP/1.1\r\nHost: {authority}\r\nAccept-Encoding: identity\r\n"
        self._received, self._body = _Buffer(), _Buffer()
        self._stays_open = True
        self._has_chunks_left = False
        # What is left of the body or of its current chunk. None means that the body ends with the connection.
        self._bytes_left: int | None = 0

    def request(self, start: str, headers: str = "", body: bytes = b"") -> Awaitable[None]:
        """Sends a request with this method and path, and these header lines."""
        length = "" if start[0] == "G" else f"Content-Length: {len(body)}\r\n"
        return self.socket.send(f"{start}{self._head}{self._probe}{headers}{length}\r\n".encode() + body)

    def unread(self, part: bytes) -> None:
        """Takes back the start of a response that was read from its socket."""
        self._received.unread += part

    async def read_status(self) -> int:
        """Reads a response up to its body."""
        unread, status = self._received.unread, 0
        while status < 200:
            while not (unread and (end := HEAD_END.search(unread, 0, LINE_BYTES_MAX))):
                if b"\n" in unread and not STATUS_LINE.match(unread.lower()):
                    raise ConnectionError(NOT_HTTP)
                if len(unread) > LINE_BYTES_MAX:
                    raise ConnectionError(f"the headers of the response exceed {LINE_BYTES_MAX} bytes")
                if not (part := await self.socket.receive()):
                    raise ConnectionError(CLOSED)
                unread += part
            head = self._received.take(end.end()).lower()
            if not (start := STATUS_LINE.match(head)):
                raise ConnectionError(NOT_HTTP)
            status, is_http_1_1 = int(start[2]), start[1] == b"1"
        if head.count(b"\n") > FIELDS_MAX + 2:
            raise ConnectionError(f"the response has more than {FIELDS_MAX} headers")
        self.fields = fields = dict(FIELD.findall(head))
        # nginx can be configured to pass the probe on, but it names itself, and a node does not.
        if self._probe and b"x-kvnode-direct" in fields and b"server" not in fields:
            self.is_direct, self._probe, self.features = True, "", fields.get(b"x-kvnode-features", b"").split(b", ")
        length = b"0" if status in (204, 304) else fields.get(b"content-length")
        if length is not None and not (length.isdigit() and len(length) < 20):
            raise ConnectionError("the response has a malformed length")
        self._has_chunks_left = fields.get(b"transfer-encoding") == b"chunked"
        self._bytes_left = 0 if self._has_chunks_left else None if length is None else int(length)
        self._stays_open = is_http_1_1 and b"close" not in fields.get(b"connection", b"")
        return status

    async def _line(self) -> bytes:
        return await self._received.line(self.socket.receive, LINE_BYTES_MAX)

    async def _skip_trailers(self) -> None:
        for _ in range(FIELDS_MAX + 1):
            if not await self._line():
                return
        raise ConnectionError(f"the response has more than {FIELDS_MAX} trailers")

    def _receive_rest(self) -> Awaitable[bytes]:
        return self.socket.receive(self._bytes_left or 0)

    async def _read_part(self) -> bytes:
        if self._bytes_left is None:
            return await self._received.part(self.socket.receive, RESPONSE_BYTES_MAX)
        if self._bytes_left == 0 and self._has_chunks_left:
            # An empty line ends the previous chunk.
            if not (size := CHUNK_SIZE.match(await self._line() or await self._line())):
                raise ConnectionError("the response has a malformed chunk")
            self._bytes_left = int(size[1], 16)
            if self._bytes_left == 0:
                await self._skip_trailers()
                self._has_chunks_left = False
        if self._bytes_left == 0:
            return b""
        if not (part := await self._received.part(self._receive_rest, self._bytes_left)):
            raise ConnectionError(CLOSED)
        self._bytes_left -= len(part)
        return part

    async def read_body(self) -> bytes:
        if self._bytes_left == len(self._received.unread) and not self._has_chunks_left:
            self._bytes_left = 0
            return self._received.take(RESPONSE_BYTES_MAX)
        parts, size = [], 0
        while part := await self._read_part():
            parts.append(part)
            if (size := size + len(part)) > RESPONSE_BYTES_MAX:
                raise ConnectionError(f"the response exceeds {RESPONSE_BYTES_MAX} bytes")
        return b"".join(parts)

    async def read_line(self) -> bytes:
        """Returns the next line of a body that should not end."""
        return await self._body.line(self._read_part, RESPONSE_BYTES_MAX)

    async def read_end(self) -> bool:
        """Returns whether the body ends after the lines that were read."""
        return not await self._body.part(self._read_part, 1)

    def is_reusable(self, is_trusted: bool = False) -> bool:
        is_read = self._bytes_left == 0 and not self._has_chunks_left and not self._received.unread
        return self._stays_open and is_read and self.socket.is_idle(is_trusted)

    def close(self) -> None:
        self.socket.close()
