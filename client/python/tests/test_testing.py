"""The node for an application's tests."""

import os
from unittest import mock

import kvnode
from kvnode.testing import DevNode
from support import Case, command


class Fixture(Case):
    def test_each_block_gets_an_empty_node_that_ends_with_it(self):
        with mock.patch.dict(os.environ, KVNODE_PROGRAM=command()[0]):
            for _ in range(2):
                with DevNode() as node, node.client() as kv:
                    self.assertEqual(kv.incr("key"), 1)
        with self.fails(kvnode.UnavailableError, "KV-CONN-001"):
            self.client(node.endpoint, timeout=0.1).get("key")

    def test_a_missing_or_wrong_program_is_explained(self):
        self.assertRaisesRegex(RuntimeError, "set KVNODE_PROGRAM", DevNode, "/missing/kvnode")
        for program in ("false", "echo"):
            self.assertRaisesRegex(RuntimeError, "did not print its endpoint", DevNode, program)
