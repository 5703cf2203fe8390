"""Rings of real nodes, and a proxy that injects faults. WIRE_TEST_BINARY names the kvnode program."""

import atexit
import contextlib
import functools
import http.client
import json
import os
import queue
import signal
import socket
import subprocess
import tempfile
import threading
import time
import unittest
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any, TypeVar
from unittest import mock

import bridge
import kvnode

T = TypeVar("T")

PACKAGE = Path(__file__).resolve().parent.parent
TIMEOUT_S = 60
# Advice that a Python program cannot follow.
COMMAND_LINE_ONLY = r"KVNODE_(TOKEN|CA_FILE)|--(token|(ca|cert|secret)-file|stale|max-age|initial)|'kvnode (put|history)"

slow = unittest.skipIf(os.environ.get("WIRE_TEST_SHORT"), "slow")


def until(condition: Callable[[], T], timeout_s: float = TIMEOUT_S) -> T:
    deadline = time.monotonic() + timeout_s
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"the condition did not hold within {timeout_s} s")
        time.sleep(0.05)
    return result


def take(watch: kvnode.Watch, count: int) -> list[tuple[str, Any]]:
    """Returns the next events as (key, value), with "gone" for a deletion."""
    events = []
    for _ in range(count):
        event = watch.poll(TIMEOUT_S)
        assert event is not None, f"only {events} arrived"
        events.append((event.key, "gone" if event.is_deleted else event.value))
    return events


def _reserve_subnet() -> str:
    """Reserves a loopback subnet until this process ends, in the same way as tests/e2e/src/address.rs."""
    reservation = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
    atexit.register(reservation.close)
    for offset in range(0xFF00):
        subnet = "127.{}.{}".format(*divmod((os.getpid() * 8 + offset) % 0xFF00 + 0x100, 256))
        with contextlib.suppress(OSError):
            reservation.bind(f"\0kvnode-tests-{subnet}")
            return subnet
    raise AssertionError("no loopback subnet is free")


def _new_addresses() -> Iterator[str]:
    # The whole suite needs more addresses than one subnet has.
    while True:
        subnet = _reserve_subnet()
        yield from (f"{subnet}.{octet}" for octet in range(100, 255))


_addresses = _new_addresses()


def address() -> str:
    return next(_addresses)


def command(*args: object) -> list[str]:
    return [str(Path(os.environ["WIRE_TEST_BINARY"]).resolve()), *map(str, args)]


def environment() -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("KVNODE_")}
    return {"WIRE_TEST_PARTITIONS": "16", "WIRE_TEST_SKIP_PROBATION": "1", **inherited}


class Ring:
    """Nodes that keep their data in memory. Their logs stay in WIRE_TEST_SCRATCH, if that is set."""

    def __init__(self, size: int = 3) -> None:
        self._cleanup = contextlib.ExitStack()
        scratch = os.environ.get("WIRE_TEST_SCRATCH")
        self.folder = Path(
            tempfile.mkdtemp(prefix="ring-", dir=scratch)
            if scratch
            else self._cleanup.enter_context(tempfile.TemporaryDirectory())
        )
        self.addresses = [address() for _ in range(size)]
        self.endpoints = [f"{each}:8000" for each in self.addresses]
        self._nodes: list[subprocess.Popen[bytes]] = []

    def run(self, *args: object) -> subprocess.CompletedProcess[str]:
        """Runs the command line in the ring's folder."""
        settings = {**environment(), "KVNODE_ENDPOINT": ",".join(self.endpoints)}
        return subprocess.run(
            command(*args),
            cwd=self.folder,
            env=settings,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )

    def output(self, *args: object) -> str:
        done = self.run(*args)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def call(self, method: str, **request: object) -> Any:
        """Makes a call that the client does not offer."""
        with contextlib.closing(http.client.HTTPConnection(self.endpoints[0], timeout=TIMEOUT_S)) as connection:
            connection.request("POST", f"/kvnode/v1/{method}", json.dumps(request))
            response = json.load(connection.getresponse())
        assert "error" not in response, response
        return response

    def leases(self, collection: str) -> list[Any]:
        return self.call("collections/leases", collection=collection)["leases"]

    def start(self, node_args: Sequence[object] = (), client_args: Sequence[object] = ()) -> None:
        """Starts a new ring, and waits until it can lose a node."""
        self._nodes = [self.spawn(each, "--join", self.addresses[0], *node_args) for each in self.addresses]
        for endpoint in self.endpoints:
            until(functools.partial(self._is_complete, endpoint, client_args))

    def spawn(self, listen: str, *args: object) -> subprocess.Popen[bytes]:
        with open(self.folder / f"{listen}.log", "ab") as log:
            arguments = command("--listen", listen, *args)
            node = subprocess.Popen(arguments, cwd=self.folder, env=environment(), stdout=log, stderr=log)
        self._cleanup.callback(node.wait)
        self._cleanup.callback(node.kill)
        return node

    def _is_complete(self, endpoint: str, client_args: Sequence[object]) -> bool:
        status = self.run("status", "--endpoint", endpoint, "--timeout", "2s", *client_args)
        return status.returncode == 0 and (len(self.addresses) < 3 or "can lose 1 node" in status.stdout)

    def kill(self, *indexes: int) -> None:
        for index in indexes:
            self._nodes[index].kill()
            self._nodes[index].wait()

    @contextlib.contextmanager
    def paused(self, index: int) -> Iterator[None]:
        self._nodes[index].send_signal(signal.SIGSTOP)
        # Its threads may run for a while after the signal, and serve another call.
        os.waitid(os.P_PID, self._nodes[index].pid, os.WSTOPPED)
        try:
            yield
        finally:
            self._nodes[index].send_signal(signal.SIGCONT)

    def close(self) -> None:
        self._cleanup.close()


@functools.cache
def shared_ring() -> Ring:
    """A ring of three for the tests that harm no node."""
    ring = Ring()
    atexit.register(ring.close)
    ring.start()
    return ring


class Proxy:
    """Forwards connections to a node, with a delay in each direction."""

    def __init__(self, endpoint: str, delay_s: float = 0, listen: tuple[str, int] | None = None) -> None:
        host, port = endpoint.split(":")
        self._node, self._delay_s = (host, int(port)), delay_s
        self._listener = socket.create_server(listen or (address(), 0))
        self.endpoint = "{}:{}".format(*self._listener.getsockname())
        self._sockets: list[socket.socket] = []
        self._silenced: set[socket.socket] = set()
        # The next request with these bytes is delivered, but its connection breaks instead of the response.
        self.lose_response_to: bytes | None = None
        # The same, but the request is not delivered either.
        self.lose_request: bytes | None = None
        self.refuses = False
        # Connections are accepted, but no bytes pass any more, as with a node that is paused.
        self.is_silent = False
        self.losses = 0
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                if self.refuses:
                    client.close()
                    continue
                node = socket.create_connection(self._node)
                self._sockets += [client, node]
                is_doomed = threading.Event()
                for source, sink in ((client, node), (node, client)):
                    sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                    parts: queue.SimpleQueue[tuple[float, bytes]] = queue.SimpleQueue()
                    args = (source, parts, source is client, is_doomed)
                    threading.Thread(target=self._receive, args=args, daemon=True).start()
                    threading.Thread(target=self._send, args=(sink, parts), daemon=True).start()

    def _receive(self, source: socket.socket, parts: Any, is_request: bool, is_doomed: threading.Event) -> None:
        with contextlib.suppress(OSError):
            while part := source.recv(1 << 16):
                if is_request and self.lose_response_to and self.lose_response_to in part:
                    self.lose_response_to = None
                    is_doomed.set()
                elif is_request and self.lose_request and self.lose_request in part:
                    self.lose_request = None
                    self.losses += 1
                    source.shutdown(socket.SHUT_RDWR)
                    break
                elif not is_request and is_doomed.is_set():
                    self.losses += 1
                    break
                parts.put((time.monotonic() + self._delay_s, part))
        parts.put((time.monotonic() + self._delay_s, b""))

    def _send(self, sink: socket.socket, parts: Any) -> None:
        with contextlib.suppress(OSError):
            while True:
                due, part = parts.get()
                time.sleep(max(due - time.monotonic(), 0))
                if self.is_silent or sink in self._silenced:
                    return
                if not part:
                    sink.shutdown(socket.SHUT_RDWR)
                    return
                sink.sendall(part)

    def forget_connections(self) -> None:
        """Drops all further bytes of the open connections, as a NAT does when it has forgotten them."""
        self._silenced.update(self._sockets)

    def break_connections(self) -> None:
        for each in self._sockets:
            with contextlib.suppress(OSError):
                each.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._sockets.append(self._listener)
        self.break_connections()
        for each in self._sockets:
            each.close()


class Case(unittest.TestCase):
    """A test whose rings, clients and proxies end with it. test_aio_suite.py runs it again with `is_async`."""

    is_async = False

    def closing(self, resource: Any) -> Any:
        self.addCleanup(resource.close)
        return resource

    def own_ring(self, size: int = 3, node_args: Sequence[object] = ()) -> Ring:
        ring: Ring = self.closing(Ring(size))
        ring.start(node_args)
        return ring

    def client(self, endpoints: str | list[str] | None = None, **settings: Any) -> kvnode.Client:
        new = bridge.client if self.is_async else kvnode.Client
        client: kvnode.Client = self.closing(new(endpoints or shared_ring().endpoints, **settings))
        return client

    @contextlib.contextmanager
    def calls(self, client: kvnode.Client) -> Iterator[list[tuple[str, Any]]]:
        """Yields a list that gets the method and the request of each call, but not of its failovers."""
        sent, transport = [], client._inner._transport
        run = transport._run

        def record(method: str, request: Any, *options: Any) -> Any:
            sent.append((method, request))
            return run(method, request, *options)

        with mock.patch.object(transport, "_run", record):
            yield sent

    def needs_blocking_client(self) -> None:
        if self.is_async:
            self.skipTest("it does not apply to asyncio")

    @property
    def name(self) -> str:
        """A prefix or the name of a collection that no other test uses."""
        return f"{type(self).__name__}.{self._testMethodName}"

    @contextlib.contextmanager
    def fails(self, kind: type[kvnode.Error], code: str) -> Iterator[Any]:
        with self.assertRaises(kind) as caught:
            yield caught
        error = caught.exception
        self.assertEqual(error.code, code, error)
        self.assertTrue(error.message and error.cause and error.fix, error)
        self.assertNotRegex(error.fix, COMMAND_LINE_ONLY)
