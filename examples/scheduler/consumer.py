"""Prints the events of the outbox in the order of their commits, and then deletes them."""

import kvnode
from service import TTL, run_forever

BATCH_EVENTS = 500


def deliver(event: kvnode.Entry) -> None:
    """After a crash, the last batch can come again. A receiver drops the revisions that it has seen."""
    print(event.version, event.value["job"], event.value["result"], sep="\t", flush=True)


def consume(kv: kvnode.Client) -> None:
    control = kv.collection("control")
    with control.lock("consumer", ttl=TTL) as lock, control.mirror("outbox/") as outbox:
        while outbox.wait_for(len):
            # A find shows one revision of the collection, so every event that it lacks is a later one.
            events = sorted(control.find("outbox/"), key=lambda event: event.version)[:BATCH_EVENTS]
            for event in events:
                deliver(event)
            control.commit([kvnode.Operation.delete(event.key) for event in events], holding=lock)


if __name__ == "__main__":
    run_forever(consume)
