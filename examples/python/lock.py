"""Waits for a lock, holds it for some seconds, and releases it. It excludes "kvnode lock NAME".

Usage: lock.py ENDPOINT[,ENDPOINT...] NAME SECONDS
"""

import sys
import time

import kvnode


def hold(kv: kvnode.Client, name: str, seconds: int) -> None:
    with kv.lock(name) as lock:
        print(f"locked, token {lock.token}", flush=True)
        for _ in range(seconds):
            if lock.lease.remaining <= 1:
                sys.exit("the lease was not renewed in time")
            time.sleep(1)  # One second of work. Send lock.token with it to whatever the lock protects.
        print("done", flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    try:
        with kvnode.Client(sys.argv[1]) as client:
            hold(client, sys.argv[2], int(sys.argv[3]))
    except kvnode.Error as error:
        sys.exit(str(error))
