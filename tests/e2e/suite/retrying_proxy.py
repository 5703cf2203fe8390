"""Transfers between accounts until a file exists, and checks the total and each client's count. Arguments: ENDPOINT FILE."""

import itertools
import random
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import kvnode
from kvnode import Operation

ENDPOINT, STOP = sys.argv[1], Path(sys.argv[2])
ACCOUNTS = [f"account/{n}" for n in range(30)]
CLIENTS = 12


def read_then_commit(kv, amounts, _receipt):
    def body(tx):
        for (key, amount), value in zip(amounts.items(), tx.get_many(list(amounts), default=0), strict=True):
            tx.put(key, value + amount)

    kv.transaction(body)


def one_call(kv, amounts, receipt):
    """The receipt's condition fails in a second sending."""
    additions = [Operation.incr(key, amount) for key, amount in amounts.items()]
    kv.commit([Operation.put(receipt, 1, if_absent=True), *additions])


def client(number):
    outcomes, transfer = Counter(), (read_then_commit, one_call)[number % 2]
    with kvnode.Client(ENDPOINT) as kv:
        for n in itertools.takewhile(lambda _: not STOP.exists(), itertools.count()):
            payer, payee = random.sample(ACCOUNTS, 2)
            try:
                transfer(kv, {payer: -10, payee: 10, f"count/{number}": 1}, f"receipt/{number}/{n}")
                outcomes["acknowledged"] += 1
            except kvnode.OutcomeUnknownError:
                outcomes["unknown"] += 1
            except kvnode.NotAppliedError as error:
                outcomes[error.code] += 1
    return outcomes


with ThreadPoolExecutor(CLIENTS) as pool:
    all_outcomes = list(pool.map(client, range(CLIENTS)))
with kvnode.Client(ENDPOINT) as reader:
    total = sum(reader.get_many(ACCOUNTS, default=0))
    counts = reader.get_many([f"count/{number}" for number in range(CLIENTS)], default=0)
print(f"total {total}, applied {sum(counts)}, {dict(sum(all_outcomes, Counter()))}")
assert total == 0
for count, outcomes in zip(counts, all_outcomes, strict=True):
    assert 0 < outcomes["acknowledged"] <= count <= outcomes["acknowledged"] + outcomes["unknown"], (count, outcomes)
