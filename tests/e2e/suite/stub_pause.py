"""Pauses a node while commits of examples/grpc_transaction.py wait in its sockets, until the ring has forgotten their ids.

Arguments: the ring's NAME, that node's PID and IP, and the IPs of the other nodes.
"""

import contextlib
import io
import os
import signal
import socket
import sys
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "examples"))

import grpc
import grpc_transaction as example

NAME, PID, SLEEPER, *OTHERS = sys.argv[1:]
PORT = 8000
TIMEOUT_S = 90
# Each transfer has keys of its own, which do not exist before it.
PAIRS = [(f"from/{number}", f"to/{number}") for number in range(24)]
KEYS = [key for pair in PAIRS for key in pair]
# A ping or a health check is shorter.
COMMIT_BYTES_MIN = 100


def until(what: str, holds: Callable[[], bool]) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not holds():
        assert time.monotonic() < deadline, f"not in time: {what}"
        time.sleep(0.1)


def unread_bytes(ip: str) -> int:
    """The most that one connection of a client has waiting at this node."""
    address = f"{int.from_bytes(socket.inet_aton(ip), sys.byteorder):08X}:{PORT:04X}"
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    return max(int(row[4].split(":")[1], 16) for row in rows if row[1] == address)


def has_metric(ip: str, line: str) -> bool:
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{ip}:{PORT}/metrics") as page:
        return line in page.read().decode().splitlines()


def consume(channel: grpc.Channel) -> list[int]:
    """Reads and deletes all keys. A late commit then finds them as its transaction has read them."""
    kv = example.kv
    operations = [kv.Operation(get=kv.GetRequest(key=key)) for key in KEYS]
    operations += [kv.Operation(delete=kv.DeleteRequest(key=key)) for key in KEYS]
    stub = example.services.TransactionsStub(channel)
    point = stub.Point(example.tx.PointRequest(key=KEYS[0])).point
    done = stub.Commit(example.tx.CommitRequest(commit_id=os.urandom(16), point=point, operations=operations))
    assert done.committed and done.results, done
    return [result.get.value.integer_value for result in done.results[: len(KEYS)]]


class PauseBeforeCommits(grpc.UnaryUnaryClientInterceptor):
    """Holds the first commit of each transfer until the node is paused."""

    def __init__(self) -> None:
        self.has_paused = threading.Event()
        self._barrier = threading.Barrier(len(PAIRS), self._pause, TIMEOUT_S)

    def _pause(self) -> None:
        os.kill(int(PID), signal.SIGSTOP)
        self.has_paused.set()

    def intercept_unary_unary(self, continuation, details, request):
        if details.method.endswith("/Commit") and not self.has_paused.is_set():
            self._barrier.wait()
        return continuation(details, request)


def run() -> str:
    once, never = [-1, 1] * len(PAIRS), [0, 0] * len(PAIRS)
    with example.connect(f"{NAME}:{PORT}", None) as channel, ThreadPoolExecutor(len(PAIRS)) as threads:
        pause = PauseBeforeCommits()
        pausing = grpc.intercept_channel(channel, pause)
        transfers = [threads.submit(example.transfer, pausing, *pair, 1) for pair in PAIRS]
        assert pause.has_paused.wait(TIMEOUT_S), [transfer.exception(0) for transfer in transfers]
        until("commits wait at the paused node", lambda: unread_bytes(SLEEPER) >= COMMIT_BYTES_MIN)
        for transfer in transfers:
            transfer.result()
        balances = consume(channel)
        assert balances == once, balances

        until("the ids are forgotten", lambda: all(has_metric(ip, "kvnode_transaction_commit_ids 0") for ip in OTHERS))
        waiting = unread_bytes(SLEEPER)
        assert waiting >= COMMIT_BYTES_MIN, "the commits no longer wait at the node"
        os.kill(int(PID), signal.SIGCONT)
        until("the node serves again", lambda: unread_bytes(SLEEPER) == 0 and has_metric(SLEEPER, "kvnode_ready 1"))
        with example.connect(f"{SLEEPER}:{PORT}", None) as direct:
            for number in range(len(PAIRS)):
                example.transfer(direct, f"later/from/{number}", f"later/to/{number}", 1)
        balances = consume(channel)
        assert balances == never, f"late commits were applied again: {balances}"
    return f"{waiting} bytes of commits have waited in the paused node, and none was applied again"


# The example prints each transfer.
with contextlib.redirect_stdout(io.StringIO()):
    summary = run()
print(summary)
