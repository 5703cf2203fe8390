"""Prints the keys of a collection, and then every change exactly once, through failures of nodes.

Usage: watch.py ENDPOINT[,ENDPOINT...] COLLECTION
"""

import math
import sys

import grpc
from kvnode.v1.collections_pb2 import Item, RangeRequest, WatchRequest
from kvnode.v1.collections_pb2_grpc import CollectionsStub
from nodes import Nodes, describe


def show(item: Item) -> None:
    kind = item.value.WhichOneof("kind")
    print(f"put {item.key} {getattr(item.value, kind)}" if kind else f"delete {item.key}", flush=True)


class Follower:
    def __init__(self, collection: str) -> None:
        self.collection = collection
        self.ring = ""
        # Everything up to this revision has been shown. None until the keys have been listed.
        self.revision: int | None = None

    def list_keys(self, stub: CollectionsStub, revision: int) -> None:
        print("listing", flush=True)
        request = RangeRequest(collection=self.collection, revision=revision, limit=1000)
        while True:
            page = stub.Range(request, timeout=10)
            for item in page.items:
                show(item)
            if not page.is_more:
                return
            request.after = page.items[-1].key

    def follow(self, channel: grpc.Channel) -> None:
        """Returns when the watch has to be opened again."""
        stub = CollectionsStub(channel)
        request = WatchRequest(collection=self.collection)
        if self.revision is not None:
            # "from" is a keyword of Python.
            setattr(request, "from", self.revision + 1)
        responses = stub.Watch(request)
        try:
            for response in responses:
                if self.revision is None:
                    self.list_keys(stub, response.revision)
                    self.ring = response.ring
                elif response.ring not in ("", self.ring):
                    # The ring was recreated, so its revisions mean something else.
                    self.revision = None
                    return
                for event in response.events:
                    show(event.item)
                self.revision = response.revision
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.OUT_OF_RANGE:
                raise
            # The ring does not have the next revision any more.
            self.revision = None
        finally:
            responses.cancel()


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    nodes, follower = Nodes(sys.argv[1]), Follower(sys.argv[2])
    try:
        while True:
            nodes.retry(follower.follow, seconds=math.inf)
    except grpc.RpcError as error:
        sys.exit(describe(error))
