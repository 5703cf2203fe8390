"""Which node gets a call."""

import json
import time
from unittest import mock

from kvnode import Operation, _attempt, _direct, _discovery, _nodes, _routes, _transport
from kvnode._blocking.threads import Threads
from kvnode._credentials import Credentials
from support import Case, Proxy, Ring, shared_ring, slow, until


def nodes_of(kv):
    return kv._inner._transport.nodes

EACH_NODE_LEADS = ["--shared-logs=false"]


def await_members(kv, count, key="key"):
    def knows_all():
        kv.get_stale(key)
        return sum(not node.has_failed for node in nodes_of(kv).members.values()) == count

    until(knows_all)


class Routing(Case):
    def record_calls(self):
        """Returns a list that gets the method and the node's address of each request."""
        calls, exchange = [], _attempt.Attempt.exchange

        def record(attempt, method, *args):
            calls.append((method, str(attempt.node.target)))
            return exchange(attempt, method, *args)

        async def record_direct(node, method, *args, call=_direct.call):
            if isinstance(outcome := await call(node, method, *args), dict):
                calls.append((method, str(node.target)))
            return outcome

        for owner, name, recorder in ((_attempt.Attempt, "exchange", record), (_direct, "call", record_direct)):
            patch = mock.patch.object(owner, name, recorder)
            self.addCleanup(patch.stop)
            patch.start()
        return calls

    def test_keys_batches_transactions_and_collections_go_to_their_leader(self):
        ring, calls = self.own_ring(node_args=EACH_NODE_LEADS), self.record_calls()
        kv = self.client(ring.endpoints[0])
        await_members(kv, 3)
        nodes, used = nodes_of(kv), set()
        for key in (f"{self.name}/{n}é" for n in range(12)):
            located = json.loads(ring.output("locate", key, "-o", "json"))
            self.assertEqual(nodes._leaders.partition_of(key), located["partition"])

            def all_go_to_the_leader(key=key):
                leader = nodes.members.get(nodes._leaders.leader_of(key))
                calls.clear()
                kv.put(key, 1, ttl=60)
                kv.get(key)
                kv.commit([Operation.get("other"), Operation.put(key, 1, ttl=60)])
                kv.transaction(lambda tx: tx.put(key, tx.get(key)))
                kv.transaction(lambda tx: tx.put(key, 1))
                kv.transaction(lambda tx: (tx.get(key), tx.delete(key)))
                # Its commit has no operations.
                kv.transaction(lambda tx: (tx.delete(key), tx.patch(key, {})))
                kv.collection(key).put("other", 1)
                kv.transaction(lambda tx: (tx.put("elsewhere", 1), tx.collection(key).put("other", 2)))
                kv.delete_prefix(key)
                routed = {node for method, node in calls if not method.startswith(("cluster/", "documents/page"))}
                return leader is not None and routed == {str(leader.target)} and routed

            # Leaders may still be moving in a new ring.
            used |= until(all_go_to_the_leader)
        self.assertGreater(len(used), 1)

    def test_a_short_lived_client_sends_only_its_own_calls_to_its_first_endpoint(self):
        ring, calls = shared_ring(), self.record_calls()
        with mock.patch.object(_discovery, "FIRST_REFRESH_S", 3600):
            kv = self.client(ring.endpoints)
            for _ in range(10):
                kv.entry(self.name)
        kv.close()
        self.assertEqual(calls, [("kv/describe", ring.endpoints[0])] * 10)

    def test_behind_a_proxy_or_without_routing_only_the_endpoints_are_called(self):
        ring, calls = shared_ring(), self.record_calls()
        proxy = self.closing(Proxy(ring.endpoints[0]))
        kv, direct = self.client(proxy.endpoint), self.client(ring.endpoints[0], route_to_leader=False)
        for n in range(30):
            kv.entry(f"key{n}")
        until(lambda: ("cluster/members", proxy.endpoint) in calls)
        time.sleep(0.5)
        for n in range(30):
            kv.entry(f"key{n}")
            direct.entry(f"key{n}")
        expected = {("kv/describe", each) for each in (proxy.endpoint, ring.endpoints[0])}
        expected.add(("cluster/members", proxy.endpoint))
        self.assertEqual((set(calls), nodes_of(kv).members), (expected, {}))

    @slow
    def test_an_address_that_has_passed_to_another_ring_gets_no_call(self):
        ring = self.own_ring(node_args=EACH_NODE_LEADS)
        kv = self.client(ring.endpoints[0], timeout=60)
        await_members(kv, 3)
        until(lambda: kv.get("key", True) and any(self.leads(kv, f"key{n}", ring.endpoints[2]) for n in range(50)))
        key = next(f"key{n}" for n in range(50) if self.leads(kv, f"key{n}", ring.endpoints[2]))
        ring.kill(2)
        # Its peer port differs, so the first ring never meets it.
        ring.spawn(f"{ring.addresses[2]}:14196", "--create", "--http-listen", ring.endpoints[2])
        other = self.client(ring.endpoints[2], timeout=60)
        other.put(key, "other")
        self.assertTrue(self.leads(kv, key, ring.endpoints[2]))
        kv.put(key, "own")
        self.assertEqual((kv.get(key), other.get(key)), ("own", "other"))

    @slow
    def test_a_client_leaves_its_members_when_its_endpoint_leads_to_another_ring(self):
        old, new = self.own_ring(), self.own_ring(1)
        kv = self.client(old.endpoints[0], timeout=60)
        await_members(kv, 3)
        old.kill(0)
        self.closing(Proxy(new.endpoints[0], listen=(old.addresses[0], 8000)))
        self.client(new.endpoints).put("key", "new")
        until(lambda: kv.get("key") == "new" and not nodes_of(kv).members)

    def leads(self, kv, key, endpoint):
        return str(nodes_of(kv).in_order(key)[0].target) == endpoint

    @slow
    def test_a_user_of_one_collection_finds_the_members_of_a_secured_ring(self):
        ring, secret = self.closing(Ring()), ["--secret-file", "ring.secret"]
        ring.output("secret", "new", "ring.secret")
        ring.start(secret, secret)
        credential = ring.output("user", "add", "app", "--collection", "c", "--write", "k", "--credential", *secret)
        kv = self.client(ring.endpoints[0], token=credential, timeout=60)
        # It only watches, so its stream has to start the discovery.
        watch = kv.collection("c").watch("k")
        until(lambda: len(nodes_of(kv).members) == 3)
        ring.kill(0)
        self.client(ring.endpoints[1], token=credential, timeout=60).collection("c").put("k", 1)
        self.assertEqual(watch.poll(60).value, 1)


class Order(Case):
    def nodes(self, *fastest_s):
        """The first member leads all partitions."""
        nodes = _nodes.Nodes("127.0.0.1:1", Threads(), Credentials(None, None, None, None, None))
        members = {}
        for index, seconds in enumerate(fastest_s):
            target = _nodes.Target.parse(f"127.0.0.1:{index + 2}", False)
            members[str(index)] = _nodes.Node(target, nodes.runtime, nodes.credentials, str(index))
            members[str(index)].link.note_answer(seconds)
        nodes.set_members(members, _routes.Leaders({"replication_factor": 3, "nodes": ["0"], "leaders": [0] * 16}))
        return nodes

    def test_other_calls_are_spread_over_the_nearest_members(self):
        chosen = {self.nodes(0.08, 0.0004, 0.001, 0.04).in_order()[0].expected_id for _ in range(100)}
        self.assertEqual(chosen, {"1", "2"})

    def test_a_leader_that_has_failed_or_has_its_share_of_calls_is_passed_over(self):
        nodes = self.nodes(0.08, 0.001)
        self.assertEqual([node.expected_id for node in nodes.in_order("key")], ["0", "1", None])
        leader = nodes.members["0"]
        attempts = [_attempt.Attempt(nodes, leader, False, False).__enter__() for _ in range(64)]
        self.assertEqual(nodes.in_order("key")[0].expected_id, "1")
        attempts.pop().__exit__()
        self.assertIs(nodes.in_order("key")[0], leader)
        nodes.avoid(leader)
        self.assertEqual([node.expected_id for node in nodes.in_order("key")], ["1", None, "0"])

    def test_only_reads_of_plain_keys_leave_a_leader_of_all_partitions(self):
        nodes = self.nodes(0.08, 0.001)
        transport = _transport.Transport(nodes, 1, route_to_leader=False)

        def first_node(method, request, effect):
            async def attempt(_, plan, *args):
                return plan.node.expected_id, 0

            with mock.patch.object(_transport.Transport, "_attempt", attempt), self.assertRaises(StopIteration) as end:
                transport.call(method, request, effect).send(None)
            return end.exception.value

        get = {"key": "k"}
        calls = [
            ("kv/get", get, _transport.Effect.READ),
            ("transactions/execute", {"operations": [{"get": get}]}, _transport.Effect.READ),
            ("transactions/execute", {"collection": "c"}, _transport.Effect.READ),
            ("kv/put", get, _transport.Effect.WRITE),
        ]
        self.assertEqual([first_node(*call) for call in calls], ["0", "0", "0", "0"])
        view = {"replication_factor": 3, "nodes": ["0"], "leaders": [0] * 16, "readers": ["0", "1"]}
        nodes.set_members(nodes.members, _routes.Leaders(view))
        self.assertEqual([first_node(*call) for call in calls], ["1", "1", "0", "0"])

    def test_a_stale_read_stays_near(self):
        self.assertIsNone(_routes.routing_key({"key": "k", "stale": {}}))
        operations = [{"get": {"key": "a"}}, {"put": {"key": "c"}}, {"delete": {"key": "b"}}]
        self.assertEqual(_routes.routing_key({"operations": operations}), "b")

    def test_an_address_that_several_members_advertise_is_not_used(self):
        table = [
            {"node": {"id": name}, "client_address": address, "state": f"STATE_{state}"}
            for name, address, state in [
                ("a", "balancer:1", "ALIVE"),
                ("b", "balancer:1", "ALIVE"),
                ("old", "host:1", "DEAD"),
                ("new", "host:1", "ALIVE"),
                ("down", "host:2", "DEAD"),
                ("left", "host:3", "LEFT"),
                ("silent", "", "ALIVE"),
            ]
        ]
        self.assertEqual(set(_discovery._targets(table, False)), {"new", "down"})

    @slow
    def test_keys_are_hashed_with_the_factor_of_the_ring(self):
        for factor in (1, 4, 5):
            ring = self.closing(Ring(1))
            ring.start(["--replication-factor", factor])
            kv = self.client(ring.endpoints)
            await_members(kv, 1)
            for key in "abcdefgh":
                located = json.loads(ring.output("locate", key, "-o", "json"))
                self.assertEqual(nodes_of(kv)._leaders.partition_of(key), located["partition"], factor)
