"""Keeps an index of objects by owner exactly in step: index.py ENDPOINTS SHARE SHARES. See docs/guide/following.md."""

import sys
import time
from functools import partial

import kvnode


def apply(name: str, batch: kvnode.Changes, tx: kvnode.Transaction) -> None:
    tx.get_many([name, *(f"indexed/{change.key}" for change in batch.events)])  # one call for all reads
    for change in batch.events:
        if (entry := tx.get(f"indexed/{change.key}")) is not None:
            tx.delete(entry)
            tx.delete(f"indexed/{change.key}")
        if change.action == "put" and isinstance(change.value, dict) and "owner" in change.value:
            entry = f"owner/{change.value['owner']}/{change.key}"
            tx.put(entry, change.version)
            tx.put(f"indexed/{change.key}", entry)
    tx.put(name, {"position": batch.position, "changes": tx.get(name, {}).get("changes", 0) + len(batch.events)})


def follow(kv: kvnode.Client, share: tuple[int, int]) -> None:
    name = "indexer/{}-of-{}".format(*share)
    with kv.lock(name) as lock:
        position = kv.get(name, {}).get("position")
        with kv.watch_changes("object/", share=share, position=position, with_values=position is None) as watch:
            for batch in watch:
                kv.transaction(partial(apply, name, batch), holding=lock)


with kvnode.Client(sys.argv[1]) as client:
    while True:
        try:
            follow(client, (int(sys.argv[2]), int(sys.argv[3])))
        except kvnode.Error as error:
            if isinstance(error, kvnode.HistoryGoneError) or error.code == "KV-REQ-001":
                raise  # the position is too old, or from other permissions: the index must be built again
            print(f"starting again after {error.code}: {error.cause}", file=sys.stderr)
            time.sleep(1)
