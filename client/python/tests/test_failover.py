"""Faults of nodes and networks, beyond those that the system tests `client_faults` check for all clients."""

import collections
import http.server
import itertools
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import kvnode
from kvnode import _nodes
from support import TIMEOUT_S, Case, Proxy, address, shared_ring, slow, take, until


class Load:
    """Threads that each repeat a write with a new number, and record the outcomes."""

    def __init__(self, writes):
        self.acknowledged = collections.defaultdict(set)
        self.unknown = collections.defaultdict(set)
        self._stop = threading.Event()
        self._pool = ThreadPoolExecutor(len(writes))
        self._running = {name: self._pool.submit(self._repeat, name, write) for name, write in writes.items()}

    def _repeat(self, name, write):
        for number in itertools.count():
            if self._stop.is_set():
                return
            try:
                write(number)
                self.acknowledged[name].add(number)
            except kvnode.OutcomeUnknownError:
                self.unknown[name].add(number)
            except (kvnode.UnavailableError, kvnode.ConflictError):
                pass

    def await_progress(self):
        goals = {name: len(self.acknowledged[name]) + 15 for name in self._running}
        until(lambda: all(self._running[n].done() or len(self.acknowledged[n]) >= goal for n, goal in goals.items()))

    def close(self):
        self._stop.set()
        for running in self._running.values():
            running.result()


class Nodes(Case):
    def test_a_node_killed_under_load_loses_nothing_and_applies_nothing_twice(self):
        ring = self.own_ring()
        kv = self.client(ring.endpoints)
        jobs = kv.collection("jobs")

        def append_twice(number):
            def body(tx):
                for key in ("log/tx-a", "log/tx-b"):
                    tx.put(key, [number, *tx.get(key, [])])

            kv.transaction(body)

        def append_to_both_kinds(number):
            def body(tx):
                for part in (tx, tx.collection("mixed")):
                    part.put("log/mixed", [number, *part.get("log/mixed", [])])

            kv.transaction(body)

        mirror, watch, lock = kv.mirror("log/"), jobs.watch(), kv.lock("leader")
        writes = {f"log/{n}": lambda number, n=n: kv.update_list(f"log/{n}", add=[number]) for n in range(4)}
        writes["log/tx-a"] = append_twice
        writes["log/mixed"] = append_to_both_kinds
        writes["job"] = lambda number: jobs.update_list("job", add=[number])
        load = self.closing(Load(writes))
        load.await_progress()
        ring.kill(0)
        load.await_progress()
        load.close()

        for key in writes:
            stored = (jobs if key == "job" else kv).get(key)
            self.assertEqual(len(stored), len(set(stored)), f"{key} has a write twice")
            self.assertEqual(set(stored) - load.unknown[key], load.acknowledged[key], key)
        self.assertEqual(kv.get("log/tx-a"), kv.get("log/tx-b"))
        self.assertEqual(kv.get("log/mixed"), kv.collection("mixed").get("log/mixed"))
        self.assertEqual(load.unknown["log/tx-a"] | load.unknown["log/mixed"], set())
        expected = {entry.key: entry.value for entry in kv.find("log/")}
        self.assertTrue(mirror.wait_for(lambda m: m == expected, TIMEOUT_S))
        appended = jobs.get("job")
        self.assertEqual([value[0] for _, value in take(watch, len(appended))], appended[::-1])
        self.assertFalse(lock.is_lost)

    @slow
    def test_without_a_quorum_calls_fail_and_locks_are_lost(self):
        ring = self.own_ring()
        kv = self.client(ring.endpoints)
        mirror = kv.mirror("key")
        kv.put("key", 1)
        self.assertTrue(mirror.wait_for(lambda m: m == {"key": 1}, TIMEOUT_S))
        lock = kv.lock("leader", ttl=3)
        # A replica learns its age from a quorum, so an age that is unknown now would stay unknown.
        survivor = self.client(ring.endpoints[2])
        until(lambda: survivor.get_stale("missing").age is not None)
        until(lambda: survivor.collection("locks").get_stale(lock.key).age is not None)
        ring.kill(0, 1)
        self.assertTrue(lock.wait_lost(3))
        until(lambda: not mirror.is_current)
        self.assertEqual(mirror["key"], 1)
        with self.fails(kvnode.UnavailableError, "KV-OP-001"):
            kv.get("key")
        with self.fails(kvnode.UnavailableError, "KV-OP-001"):
            kv.put("key", 2)
        self.assertRaises(kvnode.UnavailableError, list, kv.find())
        self.assertEqual(kv.get_stale("key").value, 1)
        self.assertGreater(kv.get_stale("missing").age, 3)
        self.assertGreater(kv.collection("locks").get_stale(lock.key).age, 3)
        with self.fails(kvnode.UnavailableError, "KV-OP-005"):
            self.client(ring.endpoints[2]).get_stale("key", max_age=1)
        self.assertRaises(kvnode.UnavailableError, kv.mirror, "key")

    def test_a_recreated_ring_ends_watches_and_mirrors_list_again(self):
        ring = self.own_ring(1)
        kv = self.client(ring.endpoints)
        spaces = [kv, kv.collection("jobs")]
        for keys in spaces:
            keys.put("old", 1)
        watches, mirrors = [keys.watch() for keys in spaces], [keys.mirror() for keys in spaces]
        ring.kill(0)
        ring.start()
        for keys, watch, mirror in zip(spaces, watches, mirrors, strict=True):
            keys.put("new", 2)
            self.assertRaises(kvnode.HistoryGoneError, watch.poll, TIMEOUT_S)
            self.assertTrue(mirror.wait_for(lambda m: m == {"new": 2}, TIMEOUT_S))


class Network(Case):
    def proxy(self, delay_s=0):
        return self.closing(Proxy(shared_ring().endpoints[0], delay_s))

    def through_proxy(self):
        """A client that prefers a proxy, and could fail over."""
        proxy = self.proxy()
        return proxy, self.client([proxy.endpoint, shared_ring().endpoints[1]])

    @slow
    def test_a_silent_node_is_left_long_before_any_timeout(self):
        proxy = self.proxy()
        clients = [self.client([proxy.endpoint, shared_ring().endpoints[1]], timeout=300) for _ in range(4)]
        reader, watcher, locker, writer = clients
        for kv in clients:
            kv.put(self.name, 0)
        watch = watcher.watch(self.name)

        def body(tx):
            tx.put(self.name, tx.get(self.name) + 1)
            proxy.is_silent = True

        with self.assertLogs("kvnode", "INFO") as logs, ThreadPoolExecutor() as pool:
            pool.submit(writer.transaction, body).result(TIMEOUT_S)
            read, lock = pool.submit(reader.get, self.name), pool.submit(locker.lock, self.name)
            self.assertEqual((read.result(TIMEOUT_S), lock.result(TIMEOUT_S).is_lost), (1, False))
            until(lambda: take(watch, 1) == [(self.name, 1)])
        self.assertIn("does not answer its health check", "".join(logs.output))

    @slow
    def test_a_write_outwaits_a_pause_while_later_calls_move_on(self):
        ring = self.own_ring()
        kv = self.client(ring.endpoints, timeout=TIMEOUT_S)
        nodes = kv._inner._transport.nodes
        kv.incr("key")
        first = nodes.preferred
        with ThreadPoolExecutor() as pool, ring.paused(ring.endpoints.index(str(first.target))):
            write = pool.submit(kv.incr, "key")
            until(lambda: nodes.preferred is not first)
            self.assertEqual((kv.get("key"), write.done()), (1, False))
        self.assertEqual(write.result(), 2)

    def test_a_commit_that_no_node_can_confirm_stays_unknown(self):
        proxy = self.proxy()
        kv = self.client(proxy.endpoint, timeout=1)

        def body(tx):
            tx.put(self.name, tx.get(self.name, 0) + 1)
            proxy.lose_response_to, proxy.refuses = b"commit_id", True

        self.assertRaises(kvnode.OutcomeUnknownError, kv.transaction, body, timeout=1)
        self.assertEqual(self.client().get(self.name), 1)

    def test_a_write_skips_dead_endpoints_and_proxies_without_a_node(self):
        proxy = self.proxy()
        proxy.refuses = True
        dead = [address(), proxy.endpoint]
        self.assertEqual(self.client([*dead, shared_ring().endpoints[0]]).incr(self.name), 1)
        with self.fails(kvnode.UnavailableError, "KV-CONN-001") as caught:
            self.client(dead, timeout=0.3).incr(self.name)
        self.assertTrue(all(endpoint in caught.exception.cause for endpoint in dead), caught.exception)

    def test_a_connection_that_was_closed_while_idle_costs_no_error(self):
        proxy = self.proxy()
        kv = self.client(proxy.endpoint)
        kv.incr(self.name)
        proxy.break_connections()
        self.assertEqual(kv.incr(self.name), 2)

    @slow
    def test_connections_that_a_nat_has_forgotten_cost_no_error(self):
        proxy = self.proxy()
        writer, reader = self.client(proxy.endpoint), self.client(proxy.endpoint)
        writer.incr(self.name)
        watch = reader.watch(self.name)
        reader.get(self.name)
        proxy.forget_connections()
        time.sleep(6)
        self.assertEqual((writer.incr(self.name), reader.get(self.name)), (2, 2))
        until(lambda: take(watch, 1) == [(self.name, 2)])

    @slow
    def test_everything_works_at_a_round_trip_of_600_ms(self):
        kv = self.client([self.proxy(0.3).endpoint for _ in range(2)])
        with kv.lock(self.name, ttl=5, timeout=0) as lock, kv.mirror(self.name) as mirror:
            self.assertEqual(kv.incr(self.name), 1)
            kv.transaction(lambda tx: tx.put(self.name, tx.get(self.name) + 1))
            self.assertTrue(mirror.wait_for(lambda m: m == {self.name: 2}, TIMEOUT_S))
            self.assertFalse(lock.wait_lost(5))

    @slow
    def test_an_interrupted_listing_reports_the_keys_that_were_deleted_meanwhile(self):
        proxy, kv = self.through_proxy()
        direct = self.client(timeout=30)
        for n in range(60):
            direct.put(f"{self.name}{n}", "x" * 200_000)
        with kv.watch(self.name, with_values=True) as watch:
            ((first, _),) = take(watch, 1)
            direct.delete(first)
            self.assertIsNone(watch.position)
            proxy.break_connections()
            copy = {first}
            while first in copy or len(copy) < 59:
                ((key, value),) = take(watch, 1)
                (copy.discard if value == "gone" else copy.add)(key)

    def test_each_address_of_a_name_is_a_node(self):
        proxy = self.proxy()
        proxy.refuses = True
        host, port = proxy.endpoint.split(":")
        working = self.closing(Proxy(shared_ring().endpoints[0], listen=(address(), int(port))))
        resolve = socket.getaddrinfo

        def resolve_ring(name, *args, **kwargs):
            hosts = [host, working.endpoint.split(":")[0]] if name == "ring.test" else [name]
            return [info for each in hosts for info in resolve(each, *args, **kwargs)]

        with mock.patch("socket.getaddrinfo", resolve_ring):
            self.assertEqual(self.client(f"ring.test:{port}").incr(self.name), 1)

    def name_with(self, hosts):
        """Returns a client of a name that follows this list of addresses, and has looked it up."""
        resolve = socket.getaddrinfo

        def resolve_ring(name, *args, **kwargs):
            return [info for each in (hosts if name == "ring.test" else [name]) for info in resolve(each, *args, **kwargs)]

        for patch in mock.patch("socket.getaddrinfo", resolve_ring), mock.patch.object(_nodes, "LOOKUP_INTERVAL_S", 3600):
            self.addCleanup(patch.stop)
            patch.start()
        kv = self.client("ring.test", timeout=30, route_to_leader=False)
        until(lambda: kv.get(self.name, True) and len(kv._inner._transport.nodes.given()) == len(hosts))
        kv.get(self.name)
        return kv

    def proxies_at(self, hosts, endpoint):
        return [self.closing(Proxy(endpoint, listen=(host, 8000))) for host in hosts]

    def test_a_name_is_looked_up_again_after_a_failure(self):
        hosts = [address(), address()]
        proxies = self.proxies_at(hosts, shared_ring().endpoints[0])
        kv = self.name_with(hosts)
        hosts[:] = shared_ring().addresses
        for proxy in proxies:
            proxy.close()
        self.assertEqual(kv.incr(self.name), 1)

    def test_an_address_that_its_name_has_lost_gets_no_call(self):
        stranger, hosts = self.own_ring(1), [address(), address()]
        proxies = self.proxies_at(hosts, shared_ring().endpoints[0])
        kv = self.name_with(hosts)
        for proxy in proxies:
            proxy.close()
        self.proxies_at(hosts, stranger.endpoints[0])
        hosts[:] = shared_ring().addresses
        time.sleep(1)
        kv.put(self.name, "own")
        self.assertEqual([self.client(each.endpoints).get(self.name) for each in (shared_ring(), stranger)], ["own", None])

    def test_a_new_connection_waits_only_briefly_for_a_lookup(self):
        kv, answered, resolve = self.name_with(shared_ring().addresses), threading.Event(), socket.getaddrinfo
        self.addCleanup(answered.set)

        def hang(name, *args, **kwargs):
            if name == "ring.test":
                answered.wait()
            return resolve(name, *args, **kwargs)

        time.sleep(1)
        with mock.patch("socket.getaddrinfo", hang):
            for node in kv._inner._transport.nodes.given():
                node.disconnect()
            self.assertEqual(kv.incr(self.name), 1)

    def test_an_error_page_of_a_proxy_leaves_the_outcome_unknown(self):
        posts = []

        class Gateway(http.server.BaseHTTPRequestHandler):
            def do_GET(self):
                self.send_error(404)

            def do_POST(self):
                body = self.rfile.read(int(self.headers["Content-Length"]))
                if self.path.endswith("/point"):
                    self.send_response(200)
                    self.end_headers()
                    self.wfile.write(b'{"point": "AAAA", "lifetime_milliseconds": 10000}')
                else:
                    posts.append(body)
                    self.send_error(504)

            def log_message(self, *_):
                pass

        server = http.server.HTTPServer((address(), 0), Gateway)
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        self.addCleanup(server.server_close)
        self.addCleanup(server.shutdown)
        kv = self.client("{}:{}".format(*server.server_address), timeout=1)
        with self.fails(kvnode.OutcomeUnknownError, "KV-CONN-002"):
            kv.incr("key")
        self.assertEqual(len(posts), 1)
        with self.fails(kvnode.UnavailableError, "KV-CONN-002"):
            kv.get("key")
