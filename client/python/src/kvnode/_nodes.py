"""The nodes behind a client's endpoints, and the connections to them."""

import contextlib
import http.client
import ipaddress
import os
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from ._credentials import Credentials

CLIENT_PORT = 8000
# The round trip that is assumed until one has been measured, and the longest one that is believed.
ROUND_TRIP_MAX_S = 0.6
# TCP keepalives at this interval preserve an idle connection's entry in a NAT.
KEEP_ALIVE_S = 15
# A node closes a connection after 600 s without a request. A write must not race with that.
IDLE_MAX_S = 300
IDLE_CONNECTIONS_MAX = 32
LOOKUP_INTERVAL_S = 10
NODES_PER_NAME_MAX = 64


@dataclass(frozen=True)
class Target:
    """Where a node is. `address` is `host` itself, or one of the several addresses of that name."""

    host: str
    port: int
    is_tls: bool
    address: str

    @staticmethod
    def parse(endpoint: str, is_tls_default: bool) -> "Target":
        problem = (
            f"{endpoint.rpartition('@')[2]!r} is not an endpoint; use HOST[:PORT], with http:// or https:// if needed"
        )
        try:
            url = urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
            host, port = (url.hostname or "").encode("idna").decode(), url.port or CLIENT_PORT
        except ValueError:
            raise ValueError(problem) from None
        has_extras = url.path.strip("/") or url.query or "@" in url.netloc or " " in host
        if not host or has_extras or url.scheme not in ("", "http", "https"):
            raise ValueError(problem)
        return Target(host, port, url.scheme == "https" if url.scheme else is_tls_default, host)

    def is_name(self) -> bool:
        try:
            ipaddress.ip_address(self.host)
        except ValueError:
            return True
        return False

    def __str__(self) -> str:
        return f"[{self.address}]:{self.port}" if ":" in self.address else f"{self.address}:{self.port}"


class Connection:
    """An HTTP/1.1 connection, which carries one call at a time."""

    def __init__(self, target: Target, credentials: Credentials, timeout_s: float) -> None:
        context = credentials.tls_context() if target.is_tls else None
        self.http = http.client.HTTPConnection(target.host, target.port)
        # It would reconnect without TLS.
        self.http.auto_open = 0
        began = time.monotonic()
        self.socket = socket.create_connection((target.address, target.port), timeout_s)
        self.round_trip_s = min(time.monotonic() - began, ROUND_TRIP_MAX_S)
        try:
            self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            # TCP_KEEPALIVE is macOS's name for TCP_KEEPIDLE.
            for option in ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL"):
                if hasattr(socket, option):
                    self.socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), KEEP_ALIVE_S)
            if context is not None:
                self.socket = context.wrap_socket(self.socket, server_hostname=target.host)
        except BaseException:
            self.socket.close()
            raise
        self.http.sock = self.socket
        self.answered_at = -float("inf")
        self._pid = os.getpid()

    def is_reusable(self) -> bool:
        """Whether it is recent, open at both ends, and not shared with the parent of a forked process."""
        if self.http.sock is None or self._pid != os.getpid() or time.monotonic() - self.answered_at > IDLE_MAX_S:
            return False
        self.socket.setblocking(False)
        try:
            self.socket.recv(1)
        except OSError as error:
            return isinstance(error, (BlockingIOError, ssl.SSLWantReadError))
        return False

    def interrupt(self) -> None:
        """Wakes the thread that is reading from it."""
        with contextlib.suppress(OSError):
            # SSLSocket's own method would discard the TLS state under that thread.
            socket.socket.shutdown(self.socket, socket.SHUT_RDWR)

    def close(self) -> None:
        self.http.close()


class Node:
    """A node with its idle connections. A deque needs no lock, which a fork could leave locked."""

    def __init__(self, target: Target) -> None:
        self.target = target
        self.round_trip_s = ROUND_TRIP_MAX_S
        self._idle: deque[Connection] = deque()

    def take(self, credentials: Credentials, timeout_s: float) -> Connection:
        """Returns an idle connection, or opens one."""
        with contextlib.suppress(IndexError):
            while not (connection := self._idle.pop()).is_reusable():
                connection.close()
            return connection
        connection = Connection(self.target, credentials, timeout_s)
        self.round_trip_s = connection.round_trip_s
        return connection

    def has_old_connection(self, idle_s: float) -> bool:
        """Whether the next call would use a connection that has been idle for so long, and may have died silently."""
        try:
            return time.monotonic() - self._idle[-1].answered_at > idle_s
        except IndexError:
            return False

    def put_back(self, connection: Connection) -> None:
        connection.answered_at = time.monotonic()
        if len(self._idle) < IDLE_CONNECTIONS_MAX:
            self._idle.append(connection)
        else:
            connection.close()

    def disconnect(self) -> None:
        with contextlib.suppress(IndexError):
            while True:
                self._idle.pop().close()


class Nodes:
    """The nodes of all endpoints, of which one is preferred. A name with several addresses is several nodes."""

    def __init__(self, endpoints: str | Iterable[str], is_tls_default: bool) -> None:
        texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        targets = [Target.parse(text.strip(), is_tls_default) for text in texts]
        if not targets:
            raise ValueError("there is no endpoint")
        self._by_endpoint = {target: [Node(target)] for target in targets}
        self._names = [target for target in self._by_endpoint if target.is_name()]
        self._lookup: threading.Thread | None = None
        self._lookup_due = 0.0
        self.preferred = self._all()[0]

    def _all(self) -> list[Node]:
        return [node for nodes in self._by_endpoint.values() for node in nodes]

    def in_order(self) -> list[Node]:
        """Returns the nodes, starting with the preferred one."""
        if self._names and time.monotonic() >= self._lookup_due and not (self._lookup and self._lookup.is_alive()):
            # In the background, because a lookup has no timeout.
            self._lookup_due = time.monotonic() + LOOKUP_INTERVAL_S
            self._lookup = threading.Thread(target=self._look_up, name="kvnode-lookup", daemon=True)
            self._lookup.start()
        nodes, preferred = self._all(), self.preferred
        start = nodes.index(preferred) if preferred in nodes else 0
        return nodes[start:] + nodes[:start]

    def avoid(self, node: Node) -> None:
        """Prefers the next node, unless another call has already moved on."""
        nodes = self.in_order()
        if nodes[0] is node:
            self.preferred = nodes[1 % len(nodes)]

    def disconnect(self) -> None:
        for node in self._all():
            node.disconnect()

    def _look_up(self) -> None:
        for name in self._names:
            try:
                found = socket.getaddrinfo(name.host, name.port, type=socket.SOCK_STREAM)
            except OSError:
                continue
            addresses = list(dict.fromkeys(str(info[4][0]) for info in found))[:NODES_PER_NAME_MAX]
            targets = [replace(name, address=address) for address in addresses] if len(addresses) > 1 else [name]
            known = {node.target: node for node in self._by_endpoint[name]}
            self._by_endpoint[name] = [known.pop(each) if each in known else Node(each) for each in targets]
            for node in known.values():
                node.disconnect()
