"""Cancels the orders that were not paid in time. Run several: one holds the lock, and the others stand by."""

import sys
import time
from functools import partial

import kvnode
from shop import IDLE_SECONDS, TIMERS, Order, due, key_of, run_forever


def cancel(timer: str, tx: kvnode.Transaction) -> None:
    key = tx.get(timer)
    if key is None:  # the payment has just arrived
        return
    order: Order = tx.get(key)
    tenant = order["tenant"]
    tx.put(key, {**order, "state": "cancelled"})
    tx.delete(timer)
    tx.delete(key_of(tenant, "unpaid", order["customer"], order["id"]))
    for item, units in order["items"].items():
        tx.incr(key_of(tenant, "stock", item), units)
    tx.incr(key_of(tenant, "ledger", "revenue"), -order["total"])
    tx.incr(key_of(tenant, "ledger", "receivable"), -order["total"])


def serve(kv: kvnode.Client) -> None:
    with kv.lock("timers") as lock:
        print("holding the lock", file=sys.stderr)
        while not lock.is_lost:
            timers = list(kv.ls(TIMERS, before=due(TIMERS), limit=100))
            for timer in timers:
                kv.transaction(partial(cancel, timer), holding=lock)
            if not timers:
                time.sleep(IDLE_SECONDS)


if __name__ == "__main__":
    run_forever(serve)
