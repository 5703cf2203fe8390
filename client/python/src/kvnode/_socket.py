"""A TCP or TLS connection that waits through a runtime. Every failure is an OSError."""

import contextlib
import functools
import ipaddress
import math
import os
import socket
import ssl
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from ._runtime import Runtime

# The round trip that is assumed until one has been measured, and the longest one that is believed.
ROUND_TRIP_MAX_S = 0.6
# TCP keepalives at this interval preserve an idle connection's entry in a NAT.
KEEP_ALIVE_S = 15
# A commit that was given up must not reach its node after the ring has forgotten the fence of its id.
RETRANSMIT_MAX_MS = 20_000
# The slowest supported link has 2 Mbit/s.
BYTES_PER_S_MIN = 250_000
# More than a TLS record, so that no received bytes stay behind in the TLS layer.
PART_BYTES = 64 << 10
# The most that one call of the socket moves.
TRANSFER_BYTES_MAX = 1 << 20
# The buffer of a socket drains within this time after an upload.
DRAIN_MAX_S = 5.0
SILENCE_TICK_S = 0.25
WOULD_BLOCK = (BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError)


@dataclass
class Link:
    """What all connections to a node have measured, so that timeouts tell slow from silent."""

    round_trip_s: float = ROUND_TRIP_MAX_S
    # The shortest time in which the node has answered anything. Unlike a single sample, it ignores load.
    fastest_s: float = math.inf
    # When bytes last arrived, or until when an upload may delay them.
    active_until: float = -math.inf

    def note_answer(self, after_s: float) -> None:
        self.fastest_s = min(self.fastest_s, after_s)

    def note_activity(self, lasting_s: float = 0) -> None:
        self.active_until = max(self.active_until, time.monotonic() + lasting_s)


def is_name(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return True
    return False


def raise_if_interruption(error: OSError) -> None:
    """Passes on a TimeoutError from the program's signal handler. It says nothing about the node, or about what was sent."""
    if isinstance(error, TimeoutError) and error.errno is None:
        *_, (frame, _line) = traceback.walk_tb(error.__traceback__)
        if frame.f_globals.get("__package__") != __package__:
            raise error


class Socket:
    """One thread or task at a time may use it.

    Attributes:
        timeout_s: How long one wait may take.
        on_silence: Is called at intervals during a wait, with the time at which that began. It may raise TimeoutError.
    """

    def __init__(self, runtime: Runtime, link: Link, family: int, timeout_s: float) -> None:
        self.timeout_s = timeout_s
        self.on_silence: Callable[[float], None] | None = None
        self._runtime = runtime
        self._link = link
        self._pid = os.getpid()
        self._socket = socket.socket(family, socket.SOCK_STREAM)

    @staticmethod
    async def open(runtime: Runtime, link: Link, host: str, port: int, timeout_s: float) -> "Socket":
        """Connects to the first address of a host that accepts."""
        look_up = functools.partial(socket.getaddrinfo, host, port, type=socket.SOCK_STREAM)
        failure = OSError("it has no address")
        for family, _, _, _, address in await runtime.offload(look_up) if is_name(host) else look_up():
            try:
                with contextlib.ExitStack() as on_failure:
                    opened = Socket(runtime, link, family, timeout_s)
                    on_failure.callback(opened.close)
                    await opened._connect(address)
                    on_failure.pop_all()
                    return opened
            except OSError as error:
                raise_if_interruption(error)
                failure = error
        raise failure

    async def _connect(self, address: Any) -> None:
        self._socket.setblocking(False)
        began = time.monotonic()
        with contextlib.suppress(BlockingIOError, InterruptedError):
            self._socket.connect(address)
        await self._wait(to_write=True)
        if number := self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR):
            raise OSError(number, os.strerror(number))
        self._link.note_answer(time.monotonic() - began)
        self._link.round_trip_s = min(time.monotonic() - began, ROUND_TRIP_MAX_S)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        # TCP_KEEPALIVE is macOS's name for TCP_KEEPIDLE.
        for option in ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL"):
            if hasattr(socket, option):
                self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), KEEP_ALIVE_S)
        if hasattr(socket, "TCP_USER_TIMEOUT"):
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, RETRANSMIT_MAX_MS)

    async def start_tls(self, context: ssl.SSLContext, host: str) -> None:
        self._socket = secured = context.wrap_socket(self._socket, server_hostname=host, do_handshake_on_connect=False)
        while True:
            try:
                return secured.do_handshake()
            except WOULD_BLOCK as error:
                to_write = isinstance(error, ssl.SSLWantWriteError)
            await self._wait(to_write)

    async def _wait(self, to_write: bool) -> None:
        began, left_s = time.monotonic(), self.timeout_s
        while not await self._runtime.wait_ready(self._socket, to_write, min(left_s, SILENCE_TICK_S)):
            if (left_s := began + self.timeout_s - time.monotonic()) <= 0:
                raise TimeoutError("timed out")
            if self.on_silence is not None:
                self.on_silence(began)

    async def send(self, data: bytes) -> None:
        is_large = len(data) > PART_BYTES
        left = memoryview(data) if is_large else data
        while left:
            try:
                left = left[self._socket.send(left[:TRANSFER_BYTES_MAX]) :]
            except WOULD_BLOCK as error:
                to_write = not isinstance(error, ssl.SSLWantReadError)
            else:
                if is_large:
                    self._link.note_activity(min(len(data) / BYTES_PER_S_MIN, DRAIN_MAX_S))
                continue
            await self._wait(to_write)

    async def receive(self, expected_bytes: int = 0) -> bytes:
        """Returns some bytes, or none at the end. It always waits first, so a busy stream starves no other task."""
        size = PART_BYTES if expected_bytes < PART_BYTES else min(expected_bytes, TRANSFER_BYTES_MAX)
        to_write = False
        while True:
            await self._wait(to_write)
            try:
                part = self._socket.recv(size)
            except WOULD_BLOCK as error:
                to_write = isinstance(error, ssl.SSLWantWriteError)
            else:
                self._link.note_activity()
                return part

    def is_idle(self, is_trusted: bool) -> bool:
        """Whether it is not shared with the parent of a fork, and unless trusted, is open and has nothing to read."""
        if self._pid != os.getpid():
            return False
        if is_trusted:
            return True
        try:
            self._socket.recv(1)
        except (BlockingIOError, ssl.SSLWantReadError):
            return True
        except OSError as error:
            raise_if_interruption(error)
        return False

    def interrupt(self) -> None:
        """Ends the connection, which wakes its reader. It does nothing in a forked child."""
        if self._pid == os.getpid():
            with contextlib.suppress(OSError):
                # SSLSocket's own method would discard the TLS state under the reader.
                socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        self._socket.close()
