"""The keys and records that the services share. docs/guide/orders.md explains them."""

import os
import sys
import time
from collections.abc import Callable
from typing import Literal, TypedDict

import kvnode

SHOP = "shop/"
TENANTS = "shop/tenant/"
TIMERS = "shop/timer/"
QUEUE = "shop/queue/"
# How long a service waits if nothing is due. A listing asks every node, so it should not poll much faster.
IDLE_SECONDS = 0.5


class Order(TypedDict):
    tenant: str
    id: str
    customer: str
    items: dict[str, int]
    total: int
    created: float
    state: Literal["unpaid", "cancelled", "paid", "shipped"]
    timer: str


def key_of(tenant: str, *names: str) -> str:
    """Returns a key of a tenant. A name with a slash could reach into another folder, so it is refused."""
    if any(not name or "/" in name for name in (tenant, *names)):
        raise ValueError(f"a name is empty or has a slash: {(tenant, *names)}")
    return TENANTS + "/".join((tenant, *names))


def due(prefix: str, seconds: float = 0) -> str:
    """Returns the start of the keys that are due in so many seconds. Its fixed width sorts them by time."""
    return f"{prefix}{int((time.time() + seconds) * 1000):015}"


def connect() -> kvnode.Client:
    endpoints = os.environ.get("KVNODE_ENDPOINT", "127.0.0.1:8000")
    return kvnode.Client(endpoints, token_file=os.environ.get("KVNODE_TOKEN_FILE"))


def run_forever(serve: Callable[[kvnode.Client], None]) -> None:
    """Starts `serve` again after an error. Each step reads the state first, so even an unknown outcome is harmless."""
    with connect() as kv:
        while True:
            try:
                serve(kv)
            except kvnode.Error as error:
                print(f"starting again after {error.code}: {error.cause}", file=sys.stderr)
                time.sleep(1)
