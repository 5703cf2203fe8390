"""Ships the paid orders. Run any number of these workers, and kill them at any time."""

import time
from functools import partial

import kvnode
from shop import IDLE_SECONDS, QUEUE, Order, due, key_of, run_forever

# Another worker gets a job that is not finished within this time.
CLAIM_SECONDS = 10


def claim(tx: kvnode.Transaction) -> str | None:
    """Moves the oldest job that is due into the future, and returns its new key."""
    for job in tx.ls(QUEUE, before=due(QUEUE), limit=1):
        _, name = job.removeprefix(QUEUE).split("/", 1)
        claimed = f"{due(QUEUE, CLAIM_SECONDS)}/{name}"
        tx.put(claimed, tx.get(job))
        tx.delete(job)
        return claimed
    return None


def finish(claimed: str, tx: kvnode.Transaction) -> bool:
    """Records nothing if another worker has claimed the job since."""
    key = tx.get(claimed)
    if key is None:
        return False
    order: Order = tx.get(key)
    tx.put(key, {**order, "state": "shipped"})
    tx.incr(key_of(order["tenant"], "parcels"))
    tx.delete(claimed)
    return True


def serve(kv: kvnode.Client) -> None:
    while True:
        claimed = kv.transaction(claim)
        if claimed is None:
            time.sleep(IDLE_SECONDS)
        elif key := kv.get(claimed):
            # The work is outside the transactions. A crash can repeat it, so a carrier should get the key as its id.
            print(f"label for {key}", flush=True)
            kv.transaction(partial(finish, claimed))


if __name__ == "__main__":
    run_forever(serve)
