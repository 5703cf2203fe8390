"""Checks the channel of examples/grpc_transaction.py. Arguments: ENDPOINT HOSTS_FILE, which is mounted as /etc/hosts."""

import sys
import unittest
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[3]
sys.path += [str(REPOSITORY / folder) for folder in ("examples", "client/python/src", "client/python/tests")]

import grpc
import grpc_transaction as example
from support import Proxy, address

ENDPOINT, HOSTS = sys.argv[1], Path(sys.argv[2])
MARKER = b"a commit's id..."


class Channel(unittest.TestCase):
    def proxy(self):
        proxy = Proxy(ENDPOINT, listen=(address(), 8000))
        self.addCleanup(proxy.close)
        return proxy

    def connect(self, target):
        channel = example.connect(target, None)
        self.addCleanup(channel.close)
        return channel

    def test_it_follows_its_name_to_new_addresses(self):
        channel = self.connect("moving.test:8000")
        for _ in range(3):
            proxy = self.proxy()
            HOSTS.write_text(f"{proxy.endpoint.removesuffix(':8000')} moving.test\n")
            example.transfer(channel, "from", "to", 1)
            proxy.close()

    def after_a_lost_response(self, stub, method, request):
        """The request contains MARKER."""
        proxy = self.proxy()
        proxy.lose_response_to = MARKER
        try:
            return getattr(stub(self.connect(proxy.endpoint)), method)(request)
        finally:
            self.assertEqual(proxy.losses, 1)

    def test_a_large_commit_is_retried(self):
        large = example.kv.PutRequest(key="large", value=example.values.Value(bytes_value=bytes(2 << 20)))
        stub = example.services.TransactionsStub
        point = stub(self.connect(ENDPOINT)).Point(example.tx.PointRequest(key="large", commit_bytes=2 << 20)).point
        request = example.tx.CommitRequest(operations=[example.kv.Operation(put=large)], point=point, commit_id=MARKER)
        self.assertTrue(self.after_a_lost_response(stub, "Commit", request).committed)

    def test_a_grant_is_not_retried(self):
        messages, services = grpc.protos_and_services("kvnode/v1/collections.proto")
        for lease in (0, 7):
            request = messages.GrantRequest(collection=MARKER.decode(), ttl_seconds=60, lease=lease)
            with self.assertRaises(grpc.RpcError) as caught:
                self.after_a_lost_response(services.CollectionsStub, "Grant", request)
            self.assertEqual(caught.exception.code(), grpc.StatusCode.UNAVAILABLE)


unittest.main(argv=sys.argv[:1])
