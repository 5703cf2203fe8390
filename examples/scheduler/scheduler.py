"""Assigns jobs to workers. Run several: one is elected, and the others stand by."""

import os
import socket
import sys
import time
from collections import Counter
from collections.abc import Iterator
from itertools import chain, islice

import kvnode
from service import TTL, run_forever

# A worker gets this many jobs at once, when it has fewer than that left.
BATCH_JOBS = 20
# No job is assigned while the outbox has this many events, so the collection stays small without a consumer.
OUTBOX_EVENTS_MAX = 500
# How long to wait if no worker can take a job, and if there is no job.
BUSY_SECONDS = 0.1
IDLE_SECONDS = 0.5


def find_queued(kv: kvnode.Client) -> Iterator[str]:
    """Fetches each page of jobs only when it is needed, so a long queue costs no memory."""
    return (job.key for job in kv.find("job/", 'state == "queued"'))


def assign(kv: kvnode.Client, lock: kvnode.Lock, keys: list[str], worker: kvnode.Entry) -> None:
    """Gives a worker those of the jobs that are neither done nor claimed."""

    def claim_jobs(tx: kvnode.PlainTransaction) -> None:
        control = tx.collection("control")
        jobs = tx.get_many(keys)
        claims = control.get_many(f"claim/{key}" for key in keys)
        for key, job, claim in zip(keys, jobs, claims, strict=True):
            if job and job["state"] != "done" and not claim:
                tx.put(key, {**job, "state": "running", "worker": worker.key, "attempts": job["attempts"] + 1})
                control.put(f"claim/{key}", {"worker": worker.key, "token": lock.token}, lease=worker.lease)

    kv.transaction(claim_jobs, holding=lock)


def schedule(kv: kvnode.Client, lock: kvnode.Lock, running: kvnode.Mirror) -> None:
    """Runs until the ring refuses an assignment. What it knows may be stale, because `assign` reads each job again."""
    queued = find_queued(kv)
    while True:
        entries = list(kv.collection("control").find())
        workers = {entry.key: entry for entry in entries if entry.key.startswith("worker/")}
        load = Counter(entry.value["worker"] for entry in entries if entry.key.startswith("claim/"))
        events = sum(entry.key.startswith("outbox/") for entry in entries)
        worker = min(workers.values(), key=lambda entry: load[entry.key], default=None)
        if not worker or load[worker.key] >= BATCH_JOBS or events >= OUTBOX_EVENTS_MAX:
            time.sleep(BUSY_SECONDS)
            continue

        orphans = [key for key, job in running.items() if job["worker"] not in workers]
        if keys := orphans[:BATCH_JOBS] or list(islice(queued, BATCH_JOBS)):
            try:
                assign(kv, lock, keys, worker)
            except kvnode.NotFoundError:  # the worker's lease has just ended
                queued = chain(keys, queued)
        else:
            time.sleep(IDLE_SECONDS)
            queued = find_queued(kv)


def lead(kv: kvnode.Client) -> None:
    holder = f"{socket.gethostname()}:{os.getpid()}"
    with (
        kv.collection("control").lock("scheduler", ttl=TTL, holder=holder) as lock,
        kv.mirror("job/", 'state == "running"') as running,
    ):
        print(f"elected with the token {lock.token}", file=sys.stderr)
        schedule(kv, lock, running)


if __name__ == "__main__":
    run_forever(lead)
