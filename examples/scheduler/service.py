"""What the programs of this example share. docs/guide/scheduler.md explains them."""

import os
import sys
import time
from collections.abc import Callable

import kvnode

# A program that is silent for this many seconds loses its lock or lease.
TTL = 5


def connect() -> kvnode.Client:
    endpoints = os.environ.get("KVNODE_ENDPOINT", "127.0.0.1:8000")
    return kvnode.Client(endpoints, token_file=os.environ.get("KVNODE_TOKEN_FILE"))


def run_forever(serve: Callable[[kvnode.Client], None]) -> None:
    """Starts `serve` again after a lost lock, a lost lease or an outage. All its state is in the ring."""
    with connect() as kv:
        while True:
            try:
                serve(kv)
            except kvnode.NotAppliedError as error:
                print(f"starting again after {error.code}: {error.cause}", file=sys.stderr)
                time.sleep(1)
