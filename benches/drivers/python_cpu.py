"""The Python client's own CPU time, beside that of redis-py and of `json.dumps`.

It needs redis-server and the package redis. Without ENDPOINTS, it starts a node from the PATH or KVNODE_PROGRAM:

    PYTHONPATH=client/python/src python3 benches/drivers/python_cpu.py [ENDPOINTS]
"""

import contextlib
import functools
import importlib
import json
import os
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import kvnode
from kvnode.testing import DevNode

ROUNDS = 9
KEYS = [f"python-cpu/{number}" for number in range(300)]
TEXT = "v" * 128
BYTES = os.urandom(1 << 20)
DOCUMENT = [{"id": number, "name": f"user{number}", "tags": ["a", "b"]} for number in range(21_000)]

Call = Callable[[str], object]


@contextlib.contextmanager
def redis_client() -> Iterator[Any]:
    redis = importlib.import_module("redis")
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as server:
        try:
            client = redis.Redis("127.0.0.1", port)
            while server.poll() is None:
                with contextlib.suppress(redis.ConnectionError):
                    if client.ping():
                        break
                time.sleep(0.05)
            yield client
        finally:
            server.terminate()


def microseconds(call: Call, keys: list[str]) -> float:
    before = time.process_time()
    for key in keys:
        call(key)
    return (time.process_time() - before) / len(keys) * 1e6


def print_row(name: str, keys: list[str], own: Call, peer_name: str, peer: Call) -> None:
    """The two take turns, and the row has the medians."""
    rounds = [(microseconds(own, keys), microseconds(peer, keys)) for _ in range(ROUNDS)]
    own_us, peer_us = map(statistics.median, zip(*rounds, strict=True))
    print(f"| {name} | {own_us:,.0f} | {peer_name} | {peer_us:,.0f} | {own_us / peer_us:.2f} |", flush=True)


def print_table(kv: kvnode.Client, redis: Any) -> None:
    print("| operation | kvnode, µs | peer | peer, µs | ratio |\n|---|--:|---|--:|--:|")
    for place, space in (("", kv), (", in a collection", kv.collection("python-cpu"))):
        for name, keys, value in (("128 bytes of text", KEYS, TEXT), ("1 MiB of bytes", KEYS[:3], BYTES)):
            put, set_ = functools.partial(space.put, value=value), functools.partial(redis.set, value=value)
            print_row(f"put {name}{place}", keys, put, "redis-py", set_)
            print_row(f"get {name}{place}", keys, space.get, "redis-py", redis.get)
    text = json.dumps(DOCUMENT).encode()
    put = functools.partial(kv.put, value=DOCUMENT)
    print_row("put a document of 1 MB", KEYS[:1], put, "json.dumps", lambda _: json.dumps(DOCUMENT).encode())
    print_row("get a document of 1 MB", KEYS[:1], kv.get, "json.loads", lambda _: json.loads(text))


def main() -> None:
    with contextlib.ExitStack() as stack:
        kv = kvnode.Client(sys.argv[1]) if sys.argv[1:] else stack.enter_context(DevNode()).client()
        print_table(stack.enter_context(kv), stack.enter_context(redis_client()))


if __name__ == "__main__":
    main()
