"""Places an order, or lists the newest orders of a customer."""

import argparse
import sys
import time
from collections import Counter

import kvnode
from shop import TENANTS, TIMERS, Order, connect, due, key_of

UNPAID_ORDERS_MAX = 3


class RefusedError(Exception):
    """The order was not placed."""


def place(
    kv: kvnode.Client, tenant: str, customer: str, order_id: str, items: list[str], pay_within: float = 900
) -> Order:
    """Takes the items from the stock, and books their price. Repeating it with the same id changes nothing."""
    key, units = key_of(tenant, "order", order_id), Counter(items)
    unpaid = key_of(tenant, "unpaid", customer) + "/"

    def body(tx: kvnode.Transaction) -> Order:
        order: Order | None = tx.get(key)
        if order:
            return order
        if tx.count(unpaid) >= UNPAID_ORDERS_MAX:
            raise RefusedError(f"{customer} has too many unpaid orders")

        total = 0
        for item, wanted in units.items():
            price, left = tx.get_many([key_of(tenant, "price", item), key_of(tenant, "stock", item)])
            if price is None or (left or 0) < wanted:
                raise RefusedError(f"{item} is sold out")
            tx.put(key_of(tenant, "stock", item), left - wanted)
            total += price * wanted

        order = Order(
            tenant=tenant,
            id=order_id,
            customer=customer,
            items=dict(units),
            total=total,
            created=time.time(),
            state="unpaid",
            timer=f"{due(TIMERS, pay_within)}/{tenant}/{order_id}",
        )
        tx.put(key, order)
        tx.put(unpaid + order_id, True)
        tx.put(order["timer"], key)
        # Every order of the tenant adds to these accounts. It does not read them, so they cause no conflict.
        tx.incr(key_of(tenant, "ledger", "revenue"), total)
        tx.incr(key_of(tenant, "ledger", "receivable"), total)
        return order

    return kv.transaction(body)


def newest(kv: kvnode.Client, tenant: str, customer: str, limit: int = 20) -> list[Order]:
    """Needs the index of `tenant, customer, created`, which serves all tenants."""
    where, params = "tenant == $tenant and customer == $customer", {"tenant": tenant, "customer": customer}
    return [entry.value for entry in kv.find(TENANTS, where, params, order_by="created", reverse=True, limit=limit)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("tenant")
    parser.add_argument("customer")
    parser.add_argument("id", nargs="?", help="the id of a new order; without it, the newest orders are listed")
    parser.add_argument("items", nargs="*", help="name an item twice to get two")
    parser.add_argument("--pay-within", type=float, default=900, metavar="SECONDS")
    given = parser.parse_args()
    if given.id and not given.items:
        parser.error("an order needs an item")

    with connect() as kv:
        if given.id:
            orders = [place(kv, given.tenant, given.customer, given.id, given.items, given.pay_within)]
        else:
            orders = newest(kv, given.tenant, given.customer)
    for order in orders:
        print(order["id"], order["state"], order["total"], sep="\t")


if __name__ == "__main__":
    try:
        main()
    except (RefusedError, ValueError, kvnode.Error) as error:
        sys.exit(str(error))
