"""The writers and the checks of following.rs: following.py ENDPOINTS write|writes|check.

Each transaction of a writer also counts its changes, so their number is exact even if an outcome was unknown.
"""

import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import kvnode

OBJECTS, OWNERS, WRITERS = 300, 7, 3


def change(writer, rng, tx):
    keys = [f"object/{number}" for number in rng.sample(range(OBJECTS), rng.choice([1, 1, 3]))]
    for key, old in zip(keys, tx.get_many(keys), strict=True):
        if old is not None and rng.random() < 0.25:
            tx.delete(key)
        else:
            tx.put(key, {"owner": rng.randrange(OWNERS)})
    # Once this key is set, no transaction of a writer commits.
    if tx.get("paused"):
        raise InterruptedError
    tx.put(f"writes/{writer}", tx.get(f"writes/{writer}", 0) + len(keys))


def write(kv, writer):
    rng = random.Random(writer)
    while True:
        try:
            kv.transaction(partial(change, writer, rng))
        except (kvnode.Error, InterruptedError):
            time.sleep(0.2)
        time.sleep(0.03)


def writes(kv):
    return sum(kv.get_many([f"writes/{writer}" for writer in range(WRITERS)], 0))


def check(kv):
    """Fails unless the index matches the objects. Prints the changes that were written, and those of each share."""
    with kv.snapshot() as snapshot:
        objects = list(snapshot.find("object/"))
        entries = {each.key: f"owner/{each.value['owner']}/{each.key}" for each in objects}
        expected = {entries[each.key]: each.version for each in objects}
        expected.update((f"indexed/{key}", entry) for key, entry in entries.items())
        found = {each.key: each.value for prefix in ("owner/", "indexed/") for each in snapshot.find(prefix)}
        if wrong := sorted(expected.items() ^ found.items()):
            sys.exit(f"{len(wrong)} entries differ: {[(*each, each[0] in found) for each in wrong[:5]]}")
        if len(objects) < 10:
            sys.exit(f"there are only {len(objects)} objects")
        written = sum(each.value for each in snapshot.find("writes/"))
        print(written, *(each.value["changes"] for each in snapshot.find("indexer/")))


with kvnode.Client(sys.argv[1]) as client:
    if sys.argv[2] == "write":
        with ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(partial(write, client), range(WRITERS)))
    elif sys.argv[2] == "writes":
        print(writes(client))
    else:
        check(client)
