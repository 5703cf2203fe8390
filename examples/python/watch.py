"""Prints the keys of a collection, and then every change exactly once, through failures of nodes.

Usage: watch.py ENDPOINT[,ENDPOINT...] COLLECTION
"""

import contextlib
import sys

import kvnode


def follow(collection: kvnode.Collection) -> None:
    while True:
        # If the ring no longer has the missed changes, start again from the current values.
        with contextlib.suppress(kvnode.HistoryGoneError), collection.watch(with_values=True) as watch:
            print("listing", flush=True)
            for event in watch:
                print(f"delete {event.key}" if event.is_deleted else f"put {event.key} {event.value}", flush=True)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    try:
        with kvnode.Client(sys.argv[1]) as client:
            follow(client.collection(sys.argv[2]))
    except kvnode.Error as error:
        sys.exit(str(error))
