"""Waits for a lock, holds it for some seconds, and releases it. It excludes "kvnode lock NAME".

Usage: lock.py ENDPOINT[,ENDPOINT...] NAME SECONDS
"""

import contextlib
import math
import sys
import threading
import time

import grpc
from kvnode.v1.collections_pb2 import (
    GrantRequest,
    LockRequest,
    RenewRequest,
    RevokeRequest,
)
from kvnode.v1.collections_pb2_grpc import CollectionsStub
from nodes import Nodes, describe

COLLECTION = "locks"
TTL_S = 10
# Short enough to try several nodes within the TTL.
TIMEOUT_S = 2


class Lease:
    """A lease that a thread renews until it is revoked."""

    def __init__(self, nodes: Nodes) -> None:
        self.nodes = nodes
        # The ring does not expire it earlier, because this counts from before the request.
        self.expires_at = time.monotonic() + TTL_S
        request = GrantRequest(collection=COLLECTION, ttl_seconds=TTL_S)
        self.id = nodes.retry(lambda channel: CollectionsStub(channel).Grant(request, timeout=TIMEOUT_S)).lease
        self.ended = threading.Event()
        threading.Thread(target=self.keep_alive, daemon=True).start()

    def remaining_s(self) -> float:
        return 0 if self.ended.is_set() else self.expires_at - time.monotonic()

    def renew(self, channel: grpc.Channel) -> None:
        sent = time.monotonic()
        CollectionsStub(channel).Renew(RenewRequest(collection=COLLECTION, lease=self.id), timeout=TIMEOUT_S)
        self.expires_at = sent + TTL_S

    def keep_alive(self) -> None:
        with contextlib.suppress(grpc.RpcError):
            while not self.ended.wait(TTL_S / 5):
                self.nodes.retry(self.renew, seconds=self.remaining_s())
        self.ended.set()

    def revoke(self) -> None:
        """Releases the lock, or leaves its queue. If this fails, the lease expires."""
        self.ended.set()
        request = RevokeRequest(collection=COLLECTION, lease=self.id)
        with contextlib.suppress(grpc.RpcError):
            self.nodes.retry(lambda channel: CollectionsStub(channel).Revoke(request, timeout=TIMEOUT_S), TTL_S)


def hold(nodes: Nodes, name: str, seconds: int) -> None:
    lease = Lease(nodes)
    try:
        # The lease keeps its place in the queue when the call is repeated.
        request = LockRequest(collection=COLLECTION, name=name, lease=lease.id)
        held = nodes.retry(lambda channel: CollectionsStub(channel).Lock(request), seconds=math.inf)
        print(f"locked, token {held.token}", flush=True)
        for _ in range(seconds):
            if lease.remaining_s() <= 1:
                sys.exit("the lease was not renewed in time")
            time.sleep(1)  # One second of work. Send held.token with it to whatever the lock protects.
        print("done", flush=True)
    finally:
        lease.revoke()


if __name__ == "__main__":
    if len(sys.argv) != 4:
        sys.exit(__doc__)
    try:
        hold(Nodes(sys.argv[1]), sys.argv[2], int(sys.argv[3]))
    except grpc.RpcError as error:
        sys.exit(describe(error))
