#!/usr/bin/env python3
"""Kills a ring of three in the middle of its work, and saves its data directories.

Usage: generate.py PROGRAM ARCHIVE

README.md says what the archive holds.
"""

import base64
import contextlib
import http.client
import json
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

# A node dials its stored addresses, so these are ones that neither a developer's ring nor another test has.
ALL_ADDRESSES = [f"127.255.255.{last}" for last in range(61, 66)]
ADDRESSES = ALL_ADDRESSES[:3]
ENVIRONMENT = {"WIRE_TEST_PARTITIONS": "16", "KVNODE_MAX_MEMORY": "1GiB"}
CLIENTS = 8
BALANCE = 1000
TRANSFERS_MIN = 5
UNSURE_KEYS = 12
TIMEOUT_S = 120
# Long enough for a node to sync what it has received, and too short for it to suspect its peers.
SYNC_S = 0.3


def post(address: str, path: str, body: object, timeout_s: float = TIMEOUT_S) -> Any:
    with contextlib.closing(http.client.HTTPConnection(address, 8000, timeout=timeout_s)) as connection:
        connection.request("POST", path, json.dumps(body), {"Content-Type": "application/json"})
        response = connection.getresponse()
        if response.status != http.HTTPStatus.OK:
            raise ConnectionError(f"{path}: {response.read()!r}")
        return json.load(response)


def scalaris(address: str, method: str, *params: object, timeout_s: float = TIMEOUT_S) -> Any:
    request = {"jsonrpc": "2.0", "id": 0, "method": method, "params": params}
    return post(address, "/api/tx.yaws", request, timeout_s)["result"]


def write(address: str, key: str, value: object, timeout_s: float = TIMEOUT_S) -> None:
    result = scalaris(address, "write", key, {"type": "as_is", "value": value}, timeout_s=timeout_s)
    if result["status"] != "ok":
        raise ConnectionError(f"cannot write {key}: {result}")


def until(condition: Callable[[], bool], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"error: timed out waiting until {what}")
        time.sleep(0.1)


class Ring:
    def __init__(self, program: Path, folder: Path, *flags: str, login: tuple[str, ...] = ()) -> None:
        self.program, self.folder, self.flags, self.login = program, folder, flags, login
        self.nodes: list[subprocess.Popen[bytes]] = []

    def command(self, *args: str) -> "subprocess.CompletedProcess[bytes]":
        line = [str(self.program), *args, *self.login, "--endpoint", ADDRESSES[0]]
        return subprocess.run(line, cwd=self.folder, env={}, capture_output=True, timeout=TIMEOUT_S, check=False)

    def start(self, size: int) -> None:
        for index in range(len(self.nodes), size):
            flags = ["--listen", ALL_ADDRESSES[index], "--join", ADDRESSES[0], "--data-dir", f"data-{index}", "--log", "warn"]
            self.nodes.append(subprocess.Popen([self.program, *flags, *self.flags], cwd=self.folder, env=ENVIRONMENT))

    def grow(self, size: int) -> None:
        self.start(size)
        until(lambda: self.is_healthy(size), f"the ring of {size} is healthy")

    def is_healthy(self, size: int) -> bool:
        status = self.command("status", "--output", "json")
        if status.returncode != 0:
            return False
        report = json.loads(status.stdout)
        return bool(report["durability"]["members_durable"] == size and report["tolerated_failures"] == min(size // 2, 1))

    def send(self, number: signal.Signals, *indexes: int) -> None:
        for index in indexes:
            self.nodes[index].send_signal(number)

    def kill(self) -> None:
        for node in self.nodes:
            node.kill()
            node.wait()


def write_expiring(ring: Ring, number: int) -> None:
    """Writes a lease with a key, and a plain key with a TTL."""
    post(ADDRESSES[0], "/v3/lease/grant", {"ID": number, "TTL": 3600})
    key, value = (base64.b64encode(text.encode()).decode() for text in (f"leased/{number}", "held"))
    post(ADDRESSES[0], "/v3/kv/put", {"key": key, "value": value, "lease": number})
    ring.command("put", f"expiring/{number}", "held", "--ttl", "1h").check_returncode()


def transfer(client: int, acknowledged: list[int]) -> None:
    """Moves one unit at a time, until an outcome is unknown. Two of the clients also read a common key."""
    steps: list[object] = [{"read": "rate"}] if client < 2 else []
    steps += [{"add_on_nr": {f"from/{client}": -1}}, {"add_on_nr": {f"to/{client}": 1}}, {"commit": ""}]
    with contextlib.suppress(OSError, http.client.HTTPException):
        while True:
            result = scalaris(ADDRESSES[client % len(ADDRESSES)], "req_list", steps)["results"][-1]
            if result["status"] == "ok":
                acknowledged[client] += 1
            elif result["reason"] != "abort":
                return


def write_without_quorum(index: int) -> None:
    """Makes a node whose peers are silent log entries in the partitions that it leads."""

    def attempt(key: str) -> None:
        with contextlib.suppress(OSError, http.client.HTTPException):
            write(ADDRESSES[index], key, "new", SYNC_S)

    threads = [threading.Thread(target=attempt, args=(f"unsure/{number}",)) for number in range(UNSURE_KEYS)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()


def work_and_kill(ring: Ring) -> list[int]:
    """Returns the number of transfers that each client has seen committed."""
    # What the first node has before the others join reaches their logs as snapshots.
    ring.grow(1)
    write_expiring(ring, 1)
    write(ADDRESSES[0], "rate", 1)
    for client in range(CLIENTS):
        write(ADDRESSES[0], f"from/{client}", BALANCE)
        write(ADDRESSES[0], f"to/{client}", 0)
    ring.grow(len(ADDRESSES))
    write_expiring(ring, 2)
    for address in ADDRESSES:
        for number in range(UNSURE_KEYS):
            write(address, f"unsure/{number}", "old")

    acknowledged = [0] * CLIENTS
    clients = [threading.Thread(target=transfer, args=(client, acknowledged)) for client in range(CLIENTS)]
    for thread in clients:
        thread.start()
    until(lambda: min(acknowledged) >= TRANSFERS_MIN, "every client has made its transfers")
    ring.send(signal.SIGSTOP, 1, 2)
    write_without_quorum(0)
    ring.send(signal.SIGKILL, 0, 1)
    ring.send(signal.SIGCONT, 2)
    write_without_quorum(2)
    ring.kill()
    for thread in clients:
        thread.join()
    return acknowledged


def pack(folder: Path, archive: Path) -> None:
    # Segments are preallocated with zeros, which a sparse archive leaves out.
    tar = ["tar", "--create", "--gzip", "--sparse", "--hole-detection=raw", "--sort=name", "--owner=:0", "--group=:0"]
    subprocess.run([*tar, "--numeric-owner", "--file", str(archive), "--directory", str(folder), "."], check=True)


def main(program: Path, archive: Path) -> None:
    with tempfile.TemporaryDirectory() as folder:
        ring = Ring(program, Path(folder))
        try:
            acknowledged = work_and_kill(ring)
        finally:
            ring.kill()
        Path(folder, "acknowledged.json").write_text(json.dumps(acknowledged))
        pack(Path(folder), archive)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve(), Path(sys.argv[2]))
