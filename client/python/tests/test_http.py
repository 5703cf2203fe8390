"""The forms in which a proxy may pass a response on, and malformed ones."""

import unittest

from kvnode._blocking.threads import run
from kvnode._http import Connection

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"Content-Length: 4\r\n\r\na\nb\n"
CHUNKS = OK + b"Transfer-Encoding: Chunked\r\n\r\n"
CHUNKED = CHUNKS + b"3;name=value\r\na\nb\r\n1\r\n\n\r\n0\r\nTrailer: 1\r\n\r\n"


class Source:
    """Stands for a socket that receives a response in parts of one size."""

    def __init__(self, response: bytes, size: int) -> None:
        self._parts = (response[start : start + size] for start in range(0, len(response), size))

    async def receive(self, _expected_bytes: int = 0) -> bytes:
        return next(self._parts, b"")

    def is_idle(self, _is_trusted: bool) -> bool:
        return True


def receive(response: bytes, size: int = 1000) -> Connection:
    connection = Connection(Source(response, size), "node")
    assert run(connection.read_status()) == 200
    return connection


class Responses(unittest.TestCase):
    def test_every_framing_is_read_in_parts_of_any_size(self) -> None:
        for response, is_reusable in [
            (SIZED, True),
            (CHUNKED, True),
            (b"HTTP/1.1 100 Continue\r\n\r\n" + SIZED, True),
            (SIZED.replace(OK, OK + b"Connection: Close\r\n"), False),
            (SIZED.replace(b"1.1", b"1.0"), False),
            (OK + b"\r\na\nb\n", False),
        ]:
            for size in range(1, len(response) + 1):
                whole, stream = receive(response, size), receive(response, size)
                self.assertEqual((run(whole.read_body()), whole.is_reusable()), (b"a\nb\n", is_reusable))
                self.assertEqual([run(stream.read_line()) for _ in range(2)], [b"a", b"b"])
                self.assertRaises(ConnectionError, run, stream.read_line())

    def test_a_truncated_or_malformed_response_is_a_broken_connection(self) -> None:
        for response in [
            *(whole[:length] for whole in (SIZED, CHUNKED) for length in range(len(whole))),
            b"SSH-2.0\r\n",
            SIZED.replace(b"4", b"-4"),
            CHUNKS + b"-1\r\n",
            OK + b"Name: 1\r\n" * 101 + b"\r\n",
            OK + b"x" * 100_000 + b"\r\n\r\n",
        ]:
            with self.assertRaises(ConnectionError, msg=response[:100]):
                run(receive(response).read_body())
