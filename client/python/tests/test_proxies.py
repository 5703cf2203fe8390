"""Writes and commits behind an HTTP proxy that repeats requests."""

import asyncio
import contextlib
import http.client
import http.server
import json
import threading

import kvnode
import kvnode.aio
from support import TIMEOUT_S, Case, Proxy, Ring, address, shared_ring, slow


class HttpProxy(http.server.ThreadingHTTPServer):
    """Forwards each request once, unless it has the path `victim`."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, node):
        super().__init__((address(), 0), Forwarder)
        self.node, self.endpoint = node, "{}:{}".format(*self.server_address)
        self.victim, self.paths = None, []
        # How often the next victims are forwarded. Then a node seems to answer with `refusal_code`.
        self.refusals = []
        self.refusal_code = "KV-OP-001"
        self.repeats = self.passes_every_header = False
        # The status with which it answers each victim itself.
        self.status = None
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def close(self):
        self.shutdown()
        self.server_close()


class Forwarder(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self, body):
        headers = dict(self.headers.items())
        if not self.server.passes_every_header:
            headers.pop("Connection", None)
        with contextlib.closing(http.client.HTTPConnection(self.server.node, timeout=TIMEOUT_S)) as node:
            node.request(self.command, self.path, body, headers)
            response = node.getresponse()
            return response.status, [each for each in response.getheaders() if each[0][:2] == "X-"], response.read()

    def do_POST(self):
        proxy, body = self.server, self.rfile.read(int(self.headers.get("Content-Length", 0)))
        proxy.paths.append(path := self.path.removeprefix("/kvnode/v1/"))
        if path == proxy.victim and proxy.status:
            status, headers, answer = proxy.status, [], b""
        elif path == proxy.victim and proxy.refusals:
            for _ in range(proxy.refusals.pop(0)):
                self.forward(body)
            error = {"code": proxy.refusal_code, "message": "no", "cause": "a test", "fix": "-", "outcome": "not_done"}
            status, headers, answer = 503, [], json.dumps({"error": error}).encode()
        else:
            if path == proxy.victim and proxy.repeats:
                self.forward(body)
            status, headers, answer = self.forward(body)
        self.send_response(status)
        for header in (*headers, ("Content-Length", len(answer))):
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(answer)

    do_GET = do_POST

    def log_message(self, *_):
        pass


class Proxies(Case):
    def setUp(self):
        self.proxy = self.closing(HttpProxy(shared_ring().endpoints[0]))
        self.kv = self.client(self.proxy.endpoint, route_to_leader=False)

    def test_no_write_is_applied_twice_or_denied_by_its_own_repetition(self):
        key, items = self.name, self.kv.collection(self.name)
        self.kv.put(key + "/a", 1)
        edit, execute = "collections/edit", "transactions/execute"
        for method, write, read, expected in (
            ("kv/put", lambda: self.kv.put(key, 1, if_absent=True), lambda: self.kv.get(key), 1),
            ("kv/add_on_number", lambda: self.kv.incr(key), lambda: self.kv.get(key), 2),
            ("kv/add_on_number_for", lambda: self.kv.incr(key, ttl=600), lambda: self.kv.get(key), 3),
            ("kv/keep_ttl", lambda: self.kv.incr(key, keep_ttl=True), lambda: self.kv.get(key), 4),
            ("kv/test_and_set", lambda: self.kv.cas(key, 4, []), lambda: self.kv.get(key), []),
            ("kv/add_del_on_list", lambda: self.kv.update_list(key, add=[1]), lambda: self.kv.get(key), [1]),
            (
                "kv/patch",
                lambda: self.kv.patch(key, [{"op": "add", "path": "/-", "value": 2}]),
                lambda: self.kv.get(key),
                [1, 2],
            ),
            ("kv/delete", lambda: self.kv.delete(key), lambda: self.kv.get(key), None),
            ("kv/batch", lambda: self.kv.delete_prefix(key + "/"), lambda: self.kv.get(key + "/a"), None),
            (edit, lambda: items.put("a/n", 1), lambda: len(list(items.history("a/n"))), 1),
            (execute, lambda: items.incr("a/n"), lambda: items.get("a/n"), 2),
            (execute, lambda: items.incr("a/n", ttl=600), lambda: items.get("a/n"), 3),
            ("collections/move_prefix", lambda: items.move_prefix("a/", "b/"), lambda: items.get("b/n"), 3),
            (edit, lambda: items.delete("b/n"), lambda: items.get("b/n"), None),
        ):
            with self.subTest(method):
                self.proxy.victim, self.proxy.repeats = method, True
                with self.fails(kvnode.OutcomeUnknownError, "KV-TX-005"):
                    write()
                self.assertEqual(read(), expected)

    def test_results_and_errors_are_those_of_a_direct_call(self):
        self.assertEqual([self.kv.incr(self.name) for _ in range(3)], [1, 2, 3])
        with self.fails(kvnode.ConflictError, "KV-CON-001"):
            self.kv.put(self.name, 1, if_absent=True)
        self.assertEqual(self.proxy.paths.count("transactions/point"), 1)

    @slow
    def test_a_user_needs_only_the_permission_to_write(self):
        ring = self.closing(Ring(1))
        token = ring.output("user", "add", "shop", "--users", "users.toml", "--write", "shop/", "--monitor").strip()
        ring.start(["--users", "users.toml", "--replication-factor", 1], ["--token", token])
        errors = []
        for endpoint in (ring.endpoints[0], self.closing(HttpProxy(ring.endpoints[0])).endpoint):
            kv = self.client(endpoint, token=token, route_to_leader=False)
            kv.incr("shop/n")
            with self.fails(kvnode.AccessDeniedError, "KV-ACC-003") as caught:
                kv.incr("other/n")
            errors.append(str(caught.exception))
        self.assertEqual(*errors)

    def test_a_proxy_that_refuses_points_passes_writes(self):
        for count, status in enumerate((403, 404), start=1):
            self.proxy.victim, self.proxy.status = "transactions/point", status
            self.assertEqual((self.kv.incr(self.name), self.proxy.paths.count(self.proxy.victim)), (count, count))

    def test_a_client_without_an_http_proxy_needs_no_point(self):
        tunnel = self.closing(Proxy(shared_ring().endpoints[0]))
        kv = self.client(tunnel.endpoint, route_to_leader=False)
        with self.calls(kv) as sent:
            kv.incr(self.name)
        self.assertEqual([method for method, _ in sent], ["kv/add_on_number"])

    def test_a_refused_write_is_sent_again_with_its_ticket(self):
        self.proxy.victim, self.proxy.refusals = "kv/add_on_number", [0, 0]
        self.assertEqual(self.kv.incr(self.name), 1)
        self.proxy.refusals = [1, 0]
        with self.fails(kvnode.OutcomeUnknownError, "KV-TX-005"):
            self.kv.incr(self.name)
        self.assertEqual(self.kv.get(self.name), 2)

    def test_a_proxy_that_passes_every_header_on_is_recognised_by_its_name(self):
        self.proxy.victim, self.proxy.repeats, self.proxy.passes_every_header = "kv/add_on_number", True, True
        with self.fails(kvnode.OutcomeUnknownError, "KV-TX-005"):
            self.kv.incr(self.name)

    def test_a_login_that_ends_before_a_repetition_leaves_the_outcome_unknown(self):
        self.proxy.victim, self.proxy.refusals, self.proxy.refusal_code = "kv/add_on_number", [1], "KV-ACC-002"
        with self.fails(kvnode.OutcomeUnknownError, "KV-OP-002"):
            self.kv.incr(self.name)
        self.proxy.victim, self.proxy.refusals = "transactions/point", [0]
        with self.fails(kvnode.AccessDeniedError, "KV-ACC-002"):
            self.kv.incr(self.name)

    @slow
    def test_an_outage_after_a_repetition_is_never_reported_as_not_applied(self):
        kv = self.client(self.proxy.endpoint, route_to_leader=False, timeout=2)
        for count, (method, write) in enumerate(
            (
                ("kv/add_on_number", lambda: kv.incr(self.name)),
                ("transactions/commit", lambda: kv.commit([kvnode.Operation.incr(self.name)], timeout=2)),
            ),
            start=1,
        ):
            self.proxy.victim, self.proxy.refusals = method, [1] + [0] * 1000
            with self.fails(kvnode.OutcomeUnknownError, "KV-OP-002"):
                write()
            self.assertEqual(self.kv.get(self.name), count)

    def test_concurrent_writes_of_tasks_are_applied_once(self):
        async def add():
            async with kvnode.aio.Client(self.proxy.endpoint, route_to_leader=False) as kv:
                return await asyncio.gather(*(kv.incr(self.name) for _ in range(8)), return_exceptions=True)

        self.proxy.victim, self.proxy.repeats = "kv/add_on_number", True
        self.assertEqual([type(outcome) for outcome in asyncio.run(add())], [kvnode.OutcomeUnknownError] * 8)
        self.assertEqual(self.kv.get(self.name), 8)
