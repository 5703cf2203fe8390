"""Transactions whose nodes and clients get a tenth of a core each: overload.py SCENARIO ENDPOINTS NODE_PID...

The scenarios count runs instead of time. Each run beyond the second is work that the overload has wasted.
"""

import asyncio
import collections
import multiprocessing
import os
import resource
import signal
import sys
import time
from pathlib import Path

import kvnode
import kvnode.aio

SHARE = 0.1
# As with a container's quota, a process may use the share of this period at once.
PERIOD_S = 0.1
TIMEOUT_S = 240
CLIENTS = 1000
RENAMED_KEYS = 1500


def cpu_seconds(pid: int) -> float:
    times = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return sum(map(int, times)) / os.sysconf("SC_CLK_TCK")


def throttle(pids: list[int], clients: multiprocessing.Process) -> None:
    """Stops each process while it has used more than its share. That needs no privileges, unlike a control group."""
    used = {pid: cpu_seconds(pid) for pid in pids}
    credit, checked = dict.fromkeys(pids, 0.0), time.monotonic()
    while clients.is_alive():
        last, checked = checked, time.monotonic()
        for pid in pids:
            before, used[pid] = used[pid], cpu_seconds(pid)
            credit[pid] = min(credit[pid] + (checked - last) * SHARE, PERIOD_S * SHARE) - (used[pid] - before)
            os.kill(pid, signal.SIGCONT if credit[pid] >= 0 else signal.SIGSTOP)
        time.sleep(0.01)


async def crowd(endpoints: list[str]) -> None:
    count: collections.Counter[str] = collections.Counter()

    async def increment(tx: kvnode.aio.PlainTransaction) -> None:
        count["started"] += 1
        for part in (tx, tx.collection("control")):
            part.put("n", await part.get("n", 0) + 1)
        count["runs"] += 1

    clients = [kvnode.aio.Client(endpoints[i % 3], timeout=60, route_to_leader=False) for i in range(CLIENTS)]
    for kv in clients:
        await kv.get("connect")
    began = time.monotonic()
    await asyncio.gather(*(kv.transaction(increment, timeout=TIMEOUT_S) for kv in clients))
    print(f"{CLIENTS} commits in {time.monotonic() - began:.0f} s: {dict(count)}")
    assert [await clients[0].get("n"), await clients[0].collection("control").get("n")] == [CLIENTS, CLIENTS]
    assert CLIENTS < count["runs"] <= 3 * CLIENTS
    for kv in clients:
        await kv.close()


async def rename(endpoints: list[str]) -> None:
    keys, count = [str(i) for i in range(RENAMED_KEYS)], collections.Counter[str]()

    async def move(tx: kvnode.aio.PlainTransaction) -> None:
        count["runs"] += 1
        created = await tx.get("created", 0)
        for key, value in zip(keys, await tx.get_many(f"a/{key}" for key in keys), strict=True):
            tx.delete(f"a/{key}")
            tx.put(f"b/{key}", value)
        tx.put("created", created)

    async def create(tx: kvnode.aio.PlainTransaction) -> None:
        tx.put("created", await tx.get("created", 0) + 1)

    async with kvnode.aio.Client(",".join(endpoints), timeout=60) as kv:
        for first in range(0, RENAMED_KEYS, 100):
            await kv.commit([kvnode.Operation.put(f"a/{key}", key) for key in keys[first : first + 100]])
        began, moving = time.monotonic(), asyncio.create_task(kv.transaction(move, timeout=TIMEOUT_S))
        while not moving.done():
            await kv.transaction(create, timeout=TIMEOUT_S)
            count["creates"] += 1
            await asyncio.sleep(0.1)
        await moving
        print(f"the rename took {time.monotonic() - began:.0f} s: {dict(count)}")
        assert [await kv.get("created"), await kv.get("b/7")] == [count["creates"], "7"]
        assert 2 <= count["runs"] <= 4


def run_clients(scenario: str, endpoints: list[str]) -> None:
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    asyncio.run({"crowd": crowd, "rename": rename}[scenario](endpoints))


def main() -> None:
    scenario, endpoints, *pids = sys.argv[1:]
    nodes = [int(pid) for pid in pids]
    clients = multiprocessing.Process(target=run_clients, args=(scenario, endpoints.split(",")))
    clients.start()
    assert clients.pid is not None
    try:
        throttle([*nodes, clients.pid], clients)
    finally:
        clients.kill()
        for pid in nodes:
            os.kill(pid, signal.SIGCONT)
    sys.exit(clients.exitcode != 0)


if __name__ == "__main__":
    main()
