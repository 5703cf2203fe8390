"""The client's side of HTTP/1.1 (RFC 9112), because the standard library has none for asyncio.

Invariant: a response that is malformed, too large or shorter than it has announced is a ConnectionError.
"""

import math
import re
from collections.abc import Awaitable, Callable, Mapping

from ._socket import Socket

LINE_BYTES_MAX = 64 << 10
FIELDS_MAX = 100
# The largest response has 64 MiB of values, and JSON can escape a byte as six.
RESPONSE_BYTES_MAX = 512 << 20

STATUS_LINE = re.compile(rb"HTTP/1\.([01]) (\d{3})\b")
CHUNK_SIZE = re.compile(rb"([0-9a-fA-F]{1,16})[ \t]*(;|$)")
LENGTH = re.compile(rb"\d{1,19}")
# An HTTP proxy must not pass this on. A node that receives it unchanged says so in its response.
DIRECT_PROBE = {"Connection": "keep-alive, x-kvnode-direct"}
CLOSED = "the node has closed the connection"


class _Buffer:
    """Reads lines and parts from a source, which returns no bytes at its end."""

    def __init__(self) -> None:
        self.unread = bytearray()

    def _take(self, count: int) -> bytes:
        taken = bytes(self.unread[:count])
        del self.unread[:count]
        return taken

    async def part(self, source: Callable[[], Awaitable[bytes]], bytes_max: int) -> bytes:
        if not self.unread:
            self.unread += await source()
        return self._take(bytes_max)

    async def line(self, source: Callable[[], Awaitable[bytes]], bytes_max: int) -> bytes:
        searched = 0
        while (end := self.unread.find(b"\n", searched)) < 0:
            if (searched := len(self.unread)) > bytes_max:
                raise ConnectionError(f"a line of the response exceeds {bytes_max} bytes")
            if not (part := await source()):
                raise ConnectionError(CLOSED)
            self.unread += part
        return self._take(end + 1).rstrip(b"\r\n")


class Connection:
    """It carries one call at a time."""

    def __init__(self, socket: Socket, authority: str) -> None:
        self.socket = socket
        self.answered_at = -math.inf
        # The ID of the node at its other end, if that was asked.
        self.node_id: str | None = None
        # Whether the node has confirmed that no HTTP proxy is in between, which could repeat a request.
        self.is_direct = False
        # The headers of the latest response.
        self.fields: dict[bytes, bytes] = {}
        self._authority = authority
        self._received, self._body = _Buffer(), _Buffer()
        self._stays_open = True
        self._has_chunks_left = False
        # What is left of the body or of its current chunk. None means that the body ends with the connection.
        self._bytes_left: int | None = 0

    async def request(self, method: str, path: str, headers: Mapping[str, str], body: bytes = b"") -> None:
        fields = {"Host": self._authority, "Accept-Encoding": "identity", **headers}
        if not self.is_direct:
            fields.update(DIRECT_PROBE)
        if body:
            fields["Content-Length"] = str(len(body))
        head = "".join(f"{name}: {value}\r\n" for name, value in fields.items())
        await self.socket.send(f"{method} {path} HTTP/1.1\r\n{head}\r\n".encode() + body)

    async def read_status(self) -> int:
        """Reads a response up to its body."""
        while True:
            if not (start := STATUS_LINE.match(await self._line())):
                raise ConnectionError("it does not speak HTTP")
            status, fields = int(start[2]), await self._fields()
            if status >= 200:
                break
        self.fields = fields
        # nginx can be configured to pass the probe on, but it names itself, and a node does not.
        self.is_direct = self.is_direct or (b"x-kvnode-direct" in fields and b"server" not in fields)
        length = b"0" if status in (204, 304) else fields.get(b"content-length")
        if length is not None and not LENGTH.fullmatch(length):
            raise ConnectionError("the response has a malformed length")
        self._has_chunks_left = fields.get(b"transfer-encoding") == b"chunked"
        self._bytes_left = 0 if self._has_chunks_left else None if length is None else int(length)
        self._stays_open = start[1] == b"1" and b"close" not in fields.get(b"connection", b"")
        return status

    async def _line(self) -> bytes:
        return await self._received.line(self.socket.receive, LINE_BYTES_MAX)

    async def _fields(self) -> dict[bytes, bytes]:
        fields: dict[bytes, bytes] = {}
        for _ in range(FIELDS_MAX + 1):
            if not (line := await self._line()):
                return fields
            name, _colon, value = line.lower().partition(b":")
            fields[name] = value.strip()
        raise ConnectionError(f"the response has more than {FIELDS_MAX} headers")

    async def _read_part(self) -> bytes:
        if self._bytes_left is None:
            return await self._received.part(self.socket.receive, RESPONSE_BYTES_MAX)
        if self._bytes_left == 0 and self._has_chunks_left:
            # An empty line ends the previous chunk.
            if not (size := CHUNK_SIZE.match(await self._line() or await self._line())):
                raise ConnectionError("the response has a malformed chunk")
            self._bytes_left = int(size[1], 16)
            if self._bytes_left == 0:
                await self._fields()
                self._has_chunks_left = False
        if self._bytes_left == 0:
            return b""
        if not (part := await self._received.part(self.socket.receive, self._bytes_left)):
            raise ConnectionError(CLOSED)
        self._bytes_left -= len(part)
        return part

    async def read_body(self) -> bytes:
        body = bytearray()
        while part := await self._read_part():
            body += part
            if len(body) > RESPONSE_BYTES_MAX:
                raise ConnectionError(f"the response exceeds {RESPONSE_BYTES_MAX} bytes")
        return bytes(body)

    async def read_line(self) -> bytes:
        """Returns the next line of a body that should not end."""
        return await self._body.line(self._read_part, RESPONSE_BYTES_MAX)

    async def read_end(self) -> bool:
        """Returns whether the body ends after the lines that were read."""
        return not await self._body.part(self._read_part, 1)

    def is_reusable(self) -> bool:
        is_read = self._bytes_left == 0 and not self._has_chunks_left and not self._received.unread
        return self._stays_open and is_read and self.socket.is_idle()

    def close(self) -> None:
        self.socket.close()
