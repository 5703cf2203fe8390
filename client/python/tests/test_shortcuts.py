"""Raw bodies and the lock's short read, against the requests that every node and proxy takes."""

import contextlib
import re
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import kvnode
from kvnode import _attempt, _direct, _http, _shortcut, _wire
from support import TIMEOUT_S, Case, Proxy, Ring, shared_ring, slow, until
from test_proxies import HttpProxy


class Shortcuts(Case):
    @contextlib.contextmanager
    def raw_requests(self):
        """Yields a list that gets the HTTP method of each request with a raw body."""
        methods, request = [], _http.Connection.request

        def record(connection, start, *args):
            if _shortcut.PATH in start:
                methods.append(start.split()[0])
            return request(connection, start, *args)

        with mock.patch.object(_http.Connection, "request", record):
            yield methods

    def outcomes(self, keys, key, lease):
        def outcome(**options):
            try:
                version = keys.put(key, b"\xff\r\n\r\n", **options)
            except (kvnode.Error, ValueError) as error:
                return re.sub(r"(?<![-\d])\d+", "N", repr(error))
            entry = keys.entry(key)
            return keys.get(key), entry.version == version, keys.ttl(key) is None, entry.lease == lease

        found = [keys.get(key, "missing"), outcome(if_version=3), outcome(if_absent=True), outcome(if_absent=True)]
        found += [outcome(ttl=600), outcome(keep_ttl=True), outcome(if_version=keys.entry(key).version)]
        found += [outcome(if_version=True), outcome(ttl=0)]
        if lease:
            found += [outcome(lease=lease), outcome(lease=lease + 1)]
        for value in (b"", "", "é\r\n", None, 2**3000, {"a": [b"x"]}, bytes(range(256)) * 3000):
            keys.put(key, value)
            self.assertTrue(keys.get(key, "missing") == value)
        keys.delete(key)
        return found

    def test_raw_bodies_give_the_results_of_json_and_pass_no_proxy(self):
        endpoint = shared_ring().endpoints[0]
        direct = self.client(endpoint, route_to_leader=False)
        proxied = self.client(self.closing(HttpProxy(endpoint)).endpoint, route_to_leader=False)
        key, collection = f"{self.name}/../a b+%2F?é&#", f"{self.name} +&=é"
        lease = direct.collection(collection).lease(600).id
        for keys_of, lease_id in ((lambda kv: kv, 0), (lambda kv: kv.collection(collection), lease)):
            with self.raw_requests() as methods:
                expected = self.outcomes(keys_of(proxied), key, lease_id)
                self.assertEqual(methods, [])
                self.assertEqual(self.outcomes(keys_of(direct), key, lease_id), expected)
            self.assertEqual(methods.count("PUT"), 10 if lease_id else 8)
            self.assertGreater(methods.count("GET"), 10)

    @slow
    def test_a_raw_body_needs_the_permission_for_its_key(self):
        ring = self.closing(Ring(1))
        token = ring.output("user", "add", "shop", "--users", "users.toml", "--write", "shop/", "--monitor").strip()
        ring.start(["--users", "users.toml"], ["--token", token])
        kv = self.client(ring.endpoints, token=token, route_to_leader=False)
        with self.raw_requests() as methods:
            kv.put("shop/a", b"x")
            for keys in (kv, kv.collection("other")):
                with self.fails(kvnode.AccessDeniedError, "KV-ACC-003"):
                    keys.put("stock", b"x")
                with self.fails(kvnode.AccessDeniedError, "KV-ACC-003"):
                    keys.get("stock")
            with self.fails(kvnode.AccessDeniedError, "KV-ACC-002"):
                self.client(ring.endpoints).put("shop/a", b"y")
        self.assertEqual((kv.get("shop/a"), methods), (b"x", ["PUT", "PUT", "GET", "PUT", "GET", "PUT"]))

    def test_the_direct_path_answers_small_calls_and_hands_over_the_others_without_repeating_them(self):
        self.needs_blocking_client()
        near, far = (self.closing(Proxy(shared_ring().endpoints[0], delay_s)) for delay_s in (0, 0.02))
        kv, slow_kv = (self.client(proxy.endpoint, route_to_leader=False) for proxy in (near, far))
        self.assertEqual((kv.incr(self.name), slow_kv.incr(self.name)), (1, 2))
        with mock.patch.multiple(_direct, SILENCE_TICK_S=TIMEOUT_S, CONFIRMED_FOR_S=TIMEOUT_S), self.calls(kv) as looped:
            self.assertEqual((kv.incr(self.name), kv.get(self.name), looped), (3, 3, []))
            self.assertIsNone(kv.get(f"{self.name}/missing"))
            near.lose_response_to = b"add_on_number"
            with self.fails(kvnode.OutcomeUnknownError, "KV-CONN-003"):
                kv.incr(self.name)
            self.assertEqual(kv.get(self.name), 4)
            near.lose_response_to = b"GET"
            self.assertEqual((kv.get(self.name), near.losses), (4, 2))
        with mock.patch.multiple(_direct, SILENCE_TICK_S=0.001, CONFIRMED_FOR_S=TIMEOUT_S):
            self.assertEqual([slow_kv.incr(self.name), slow_kv.get(self.name)], [5, 5])

    def check_turns(self, change_page, expected):
        """Lets waiters take turns. `expected` is the most keys that one of them reads at once."""
        keys, exchange, sizes, tokens = self.client().collection(self.name), _attempt.Attempt.exchange, [], []

        async def record(attempt, method, body, *options):
            response, sent_at = await exchange(attempt, method, body, *options)
            if b'"span":{"prefix"' in body:
                if b"created_until" in body:
                    change_page(response)
                sizes.append(len(response["items"]))
            return response, sent_at

        async def record_ranges(attempt, method, *args):
            return await (record if method == "collections/range" else exchange)(attempt, method, *args)

        def work():
            with keys.lock("job", timeout=TIMEOUT_S) as lock:
                tokens.append(lock.token)

        with mock.patch.object(_attempt.Attempt, "exchange", record_ranges), ThreadPoolExecutor(4) as pool:
            with keys.lock("job"):
                waiters = [pool.submit(work) for _ in range(4)]
                until(lambda: keys.count("job/") == 5 and max(sizes) >= expected)
                self.assertEqual(tokens, [])
            for waiter in waiters:
                waiter.result()
        self.assertEqual((tokens, max(sizes)), (sorted(tokens), expected))

    def test_a_waiter_reads_only_itself_and_its_predecessor(self):
        self.check_turns(lambda _: None, 2)

    def test_a_waiter_reads_the_whole_queue_at_an_older_node_and_after_a_cut_page(self):
        def refuse(_):
            raise kvnode.RejectedError(_wire.CALL_UNKNOWN, "what", "why", "how")

        def cut(page):
            page.update(items=page["items"][:1], is_more=True)

        for change_page in (refuse, cut):
            self.check_turns(change_page, 5)
