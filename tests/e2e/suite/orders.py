"""The customers and the auditor of examples/orders. Arguments: PAYMENTS_URL INDEX_FILE STOP_FILE.

It prints "progress" whenever the index shows more shipped and more cancelled orders. Once STOP_FILE exists, it waits
until all orders have ended, and compares them with what the customers were told. A failed check ends it with code 1.
"""

import json
import os
import random
import sqlite3
import sys
import threading
import time
import traceback
import urllib.error
import urllib.request
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from itertools import count
from pathlib import Path

import checkout
import kvnode
import shipping
import shop

PAYMENTS_URL, INDEX_FILE, STOP_FILE = sys.argv[1], sys.argv[2], Path(sys.argv[3])
TENANTS, CUSTOMERS = ("acme", "bolt"), ("ann", "bo")
PRICES, STOCK = {"apple": 3, "pear": 5, "truffle": 90}, {"apple": 10**6, "pear": 10**6, "truffle": 4}
PAY_WITHIN_S = 4
SHIPPED_PER_PROGRESS = 5

# The states in which each acknowledged order may end, the orders that were refused, and how often each case was reached.
promised, refused, seen = {}, set(), Counter()


def check_books(keys):
    """Checks that the keys are the result of whole transactions, and returns the orders."""
    orders = {key: value for key, value in keys.items() if "/order/" in key}
    expected = Counter({f"shop/tenant/{tenant}/stock/{item}": STOCK[item] for tenant in TENANTS for item in STOCK})
    for order in orders.values():
        folder, state = f"shop/tenant/{order['tenant']}", order["state"]
        if state == "cancelled":
            continue
        total = sum(PRICES[item] * units for item, units in order["items"].items())
        expected.subtract({f"{folder}/stock/{item}": units for item, units in order["items"].items()})
        expected[f"{folder}/ledger/revenue"] += total
        expected[f"{folder}/ledger/{'receivable' if state == 'unpaid' else 'cash'}"] += total
        expected[f"{folder}/parcels"] += state == "shipped"
        expected[f"{folder}/unpaid/{order['customer']}/{order['id']}"] += state == "unpaid"
    numbers = {
        key: value
        for key, value in keys.items()
        if key.startswith(shop.TENANTS) and key not in orders and "/price/" not in key
    }
    wrong = {
        key: (numbers.get(key, 0), expected[key])
        for key in {*numbers, *expected}
        if numbers.get(key, 0) != expected[key]
    }
    assert not wrong, f"found and expected: {wrong}"
    assert min(numbers.values()) >= 0, numbers
    for prefix, state in ((shop.TIMERS, "unpaid"), (shop.QUEUE, "paid")):
        waiting = sorted(value for key, value in keys.items() if key.startswith(prefix))
        assert waiting == sorted(key for key, order in orders.items() if order["state"] == state), (prefix, waiting)
    return orders


def read_ring(kv):
    with kv.snapshot() as snapshot:
        keys = {entry.key: entry.value for entry in snapshot.find(shop.SHOP)}
    unpaid = Counter(key.rsplit("/", 1)[0] for key in keys if "/unpaid/" in key)
    assert max(unpaid.values(), default=0) <= checkout.UNPAID_ORDERS_MAX, unpaid
    return keys


def read_index():
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(INDEX_FILE)) as db:
        return {key: json.loads(value) for key, value in db.execute("SELECT key, value FROM copy")}
    return {}


def retry(call, *arguments):
    while True:
        try:
            return call(*arguments)
        except (
            kvnode.UnavailableError,
            kvnode.OutcomeUnknownError,
            kvnode.ConflictError,
            kvnode.HistoryGoneError,
        ) as error:
            print(f"repeating {call.__name__} after {error.code}: {error.cause}", flush=True)
            time.sleep(0.5)


def pay(tenant, order_id):
    """Repeats the notice until it is answered, as a payment provider does."""
    while True:
        try:
            with urllib.request.urlopen(f"{PAYMENTS_URL}/{tenant}/{order_id}", b"", timeout=120):
                return "shipped"
        except urllib.error.HTTPError as error:
            if error.code == 409:
                return "cancelled"
            assert error.code == 503, error
            print(f"repeating a payment after {error.read()}", flush=True)
        except OSError:
            pass
        time.sleep(0.5)


def buy(kv, name):
    choices = random.Random(name)
    for number in count():
        if STOP_FILE.exists():
            return
        tenant, customer, order_id = choices.choice(TENANTS), choices.choice(CUSTOMERS), f"{name}-{number}"
        key, items = shop.key_of(tenant, "order", order_id), choices.choices(list(PRICES), [8, 8, 1], k=3)
        if number == 0:
            items = ["truffle"] * (STOCK["truffle"] + 1)
        is_paid = choices.random() < 0.7
        try:
            retry(checkout.place, kv, tenant, customer, order_id, items, PAY_WITHIN_S)
        except checkout.RefusedError as error:
            refused.add(key)
            seen["sold out" if "sold out" in str(error) else "at the limit"] += 1
            time.sleep(0.2)
            continue
        promised[key] = pay(tenant, order_id) if is_paid else "cancelled"
        if is_paid and number % 5 == 0:
            assert pay(tenant, order_id) == promised[key]


def rush(kv):
    """One customer places twice as many orders as it may, all at once, and then pays."""

    def place(order_id):
        try:
            return retry(checkout.place, kv, "acme", "cy", order_id, ["apple"], 3600)["id"]
        except checkout.RefusedError:
            seen["at the limit"] += 1
            return None

    with ThreadPoolExecutor() as pool:
        ids = [f"rush-{number}" for number in range(2 * checkout.UNPAID_ORDERS_MAX)]
        placed = [order_id for order_id in pool.map(place, ids) if order_id]
    assert len(placed) == checkout.UNPAID_ORDERS_MAX, placed
    for order_id in placed:
        promised[shop.key_of("acme", "order", order_id)] = pay("acme", order_id)


def stall(kv):
    """A worker that stops after its claim, and returns when another one has finished the job."""
    while not STOP_FILE.exists():
        claimed = retry(kv.transaction, shipping.claim)
        if claimed is None:
            time.sleep(0.1)
            continue
        while retry(kv.get, claimed):
            time.sleep(0.5)
        assert not retry(kv.transaction, lambda tx, claimed=claimed: shipping.finish(claimed, tx))
        seen["a job taken over"] += 1


def audit_ring(kv):
    while not STOP_FILE.exists():
        check_books(retry(read_ring, kv))
        seen["a snapshot"] += 1
        time.sleep(2)


def audit_index():
    last, reported = {}, Counter()
    while not STOP_FILE.exists():
        keys = read_index()
        if keys and keys != last:
            last, states = keys, Counter(order["state"] for order in check_books(keys).values())
            seen["a state of the index"] += 1
            grown = states - reported
            if grown["shipped"] >= SHIPPED_PER_PROGRESS and grown["cancelled"]:
                reported = states
                print("progress", dict(states), flush=True)
        time.sleep(0.05)


def check_end(kv):
    while retry(kv.count, shop.TIMERS) or retry(kv.count, shop.QUEUE):
        time.sleep(0.5)
    keys = retry(read_ring, kv)
    orders = check_books(keys)
    states = {key: order["state"] for key, order in orders.items()}
    assert states == promised, set(states.items()) ^ set(promised.items())
    assert not refused & set(orders)
    for tenant in TENANTS:
        for customer in CUSTOMERS:
            own = [order for order in orders.values() if (order["tenant"], order["customer"]) == (tenant, customer)]
            assert checkout.newest(kv, tenant, customer) == sorted(own, key=lambda order: -order["created"])[:20]
    print("waiting for the index", flush=True)
    while read_index() != keys:
        time.sleep(0.5)
    print(f"{len(orders)} orders are exact, after {dict(seen)}")
    assert len(seen) == 5, "a case was not reached"


def fail(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def main():
    threading.excepthook = fail
    with shop.connect() as kv:
        kv.commit(
            kvnode.Operation.put(shop.key_of(tenant, kind, item), value)
            for tenant in TENANTS
            for kind, values in (("price", PRICES), ("stock", STOCK))
            for item, value in values.items()
        )
        tasks = [
            (buy, kv, "a"),
            (buy, kv, "b"),
            (buy, kv, "c"),
            (rush, kv),
            (stall, kv),
            (audit_ring, kv),
            (audit_index,),
        ]
        threads = [threading.Thread(target=task, args=arguments) for task, *arguments in tasks]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        check_end(kv)


main()
