"""Runs the jobs that the scheduler assigns to it. worker.go does the same in Go."""

import socket
import sys

import kvnode
from service import TTL, run_forever


def run_job(kv: kvnode.Client, lease: kvnode.Lease, key: str) -> None:
    # The work is outside the transaction, whose function runs again after a conflict.
    result = kv.get(key)["number"] ** 2

    def finish(tx: kvnode.PlainTransaction) -> None:
        tx.put(key, {**tx.get(key), "state": "done", "result": result})
        control = tx.collection("control")
        control.delete(f"claim/{key}")
        control.put(f"outbox/{key}", {"job": key, "result": result})

    kv.transaction(finish, holding=lease)


def work(kv: kvnode.Client) -> None:
    control = kv.collection("control")
    with control.lease(ttl=TTL) as lease:
        name = f"worker/python-{lease.id:x}"
        # The watch is open before the scheduler can see this worker, so it misses no claim.
        with control.watch("claim/", "worker == $name", {"name": name}) as claims:
            control.commit([kvnode.Operation.put(name, socket.gethostname(), lease=lease)])
            print(f"working as {name}", file=sys.stderr)
            while not lease.is_lost:
                claim = claims.poll(timeout=1)
                if claim and not claim.is_deleted:
                    run_job(kv, lease, claim.key.removeprefix("claim/"))


if __name__ == "__main__":
    run_forever(work)
