"""Concurrent calls of `kvnode.aio` that share a request."""

import asyncio
import contextlib
import functools
import json
import re
import time
from collections.abc import Awaitable, Callable
from typing import Any
from unittest import mock

import kvnode
from kvnode import _attempt, _combining, aio
from kvnode._nodes import CONNECTIONS_MAX
from support import TIMEOUT_S, Proxy, Ring, address, slow
from test_aio import AsyncCase, background, eventually

COMBINE = "kv/combine"
NOT_READY = "KV-NODE-001"


def report(code: str) -> dict[str, Any]:
    return {"code": code, "message": "what", "cause": "why", "fix": "how", "outcome": "not_done"}


def version(index: int, number: int) -> dict[str, Any]:
    return {"index": index, "result": {"put": {"version": str(number)}}}


class Received:
    """A request at a mock node, which the test answers."""

    def __init__(self, method: str, body: Any, writer: asyncio.StreamWriter) -> None:
        self.method, self.writer = method, writer
        calls = [next(iter(call["operation"].values())) for call in body["calls"]] if method == COMBINE else [body]
        self.keys = [call.get("span", call)["key"] for call in calls]
        self._has_begun = False

    def line(self, message: Any, status: int = 200) -> None:
        head = b"" if self._has_begun else b"HTTP/1.1 %d -\r\nTransfer-Encoding: chunked\r\n\r\n" % status
        text, self._has_begun = json.dumps(message).encode() + b"\n", True
        self.writer.write(head + b"%x\r\n%s\r\n" % (len(text), text))

    def results(self, *results: Any, declined: tuple[int, ...] = ()) -> None:
        self.line({"results": results, "declined": declined})

    def end(self) -> None:
        self.writer.write(b"0\r\n\r\n")

    def refuse(self, code: str) -> None:
        self.line({"error": report(code)}, 400)
        self.end()

    def succeed(self) -> None:
        if self.method == COMBINE:
            self.results(*(version(index, 1) for index in range(len(self.keys))))
        else:
            self.line({"version": "1"})
        self.end()


class MockNode:
    def __init__(self) -> None:
        self.received: asyncio.Queue[Received] = asyncio.Queue()
        self.connections = self.open_connections = 0
        self.is_silent = False

    async def start(self) -> None:
        self._server = await asyncio.start_server(self._serve, address(), 0)
        self.endpoint = "{}:{}".format(*self._server.sockets[0].getsockname())

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.connections += 1
        self.open_connections += 1
        with contextlib.closing(writer), contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            while True:
                words = (await reader.readuntil(b"\r\n\r\n")).decode().split()
                if words[0] == "POST":
                    body = json.loads(await reader.readexactly(int(words[words.index("Content-Length:") + 1])))
                    self.received.put_nowait(Received(words[1].removeprefix("/kvnode/v1/"), body, writer))
                elif not self.is_silent:
                    writer.write(b"HTTP/1.1 200 OK\r\nX-Kvnode-Direct: true\r\nContent-Length: 0\r\n\r\n")
        self.open_connections -= 1

    async def next(self) -> Received:
        return await asyncio.wait_for(self.received.get(), TIMEOUT_S)

    def close(self) -> None:
        self._server.close()


class WithMockNode(AsyncCase):
    """A first call stays unanswered at the node, so that all later ones can be combined."""

    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.node = await self.mock_node()
        await self.use(self.node.endpoint)

    async def mock_node(self) -> MockNode:
        node: MockNode = self.closing(MockNode())
        await node.start()
        return node

    async def use(self, endpoints: str | list[str], **settings: Any) -> None:
        self.kv = self.connect(endpoints, route_to_leader=False, **settings)
        [self.first] = self.puts(["first"])
        self.first_request = await self.expect("kv/put", ["first"])

    def start(self, work: Any) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)

        async def end() -> None:
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

        self.addAsyncCleanup(end)
        return task

    def puts(self, keys: Any, value: object = 0) -> list[asyncio.Task[int]]:
        return [self.start(self.kv.put(key, value)) for key in keys]

    async def expect(self, method: str, keys: Any, node: MockNode | None = None) -> Received:
        received = await (node or self.node).next()
        self.assertEqual((received.method, received.keys), (method, list(keys)))
        return received

    async def serve_singly(self, keys: str) -> None:
        requests = [await self.node.next() for _ in keys]
        self.assertCountEqual([(each.method, each.keys) for each in requests], [("kv/put", [key]) for key in keys])
        for each in requests:
            each.succeed()

    async def fill_the_pool(self) -> None:
        for _ in range(CONNECTIONS_MAX - 1):
            self.start(self.kv.entry("waits"))
            await self.node.next()

    async def test_a_call_waits_for_no_other(self) -> None:
        slow_call, refused, fast = self.puts("abc")
        request = await self.expect(COMBINE, "abc")
        error = {"message": "what", "metadata": report("KV-CON-001")}
        request.results(version(2, 7), {"index": 1, "result": {"error": error}})
        self.assertEqual(await fast, 7)
        with self.fails(kvnode.ConflictError, "KV-CON-001"):
            await refused
        later = self.puts("de")
        (await self.expect(COMBINE, "de")).succeed()
        self.assertEqual((await asyncio.gather(*later), slow_call.done()), ([1, 1], False))
        request.results(version(0, 8))
        self.assertEqual(await slow_call, 8)

    async def test_a_request_leaves_its_connection_to_the_next(self) -> None:
        for _ in range(3):
            self.puts("ab")
            (await self.expect(COMBINE, "ab")).succeed()
            await eventually(lambda: not background())
        self.assertEqual(self.node.connections, 2)

    async def test_a_lone_or_large_call_is_sent_singly(self) -> None:
        self.puts("a")
        await self.serve_singly("a")
        self.puts("ab", "x" * 4096)
        await self.serve_singly("ab")

    async def test_a_node_that_announces_no_features_gets_the_calls_in_a_collection_singly(self) -> None:
        for key in "ab":
            self.start(self.kv.collection("c").get(key))
        self.assertEqual([(await self.node.next()).method for _ in "ab"], ["collections/range"] * 2)

    async def test_the_option_turns_it_off(self) -> None:
        await self.use(self.node.endpoint, combine_calls=False)
        self.puts("abc")
        await self.serve_singly("abc")

    async def test_a_request_has_at_most_256_calls(self) -> None:
        self.puts("a" * 300)
        self.assertCountEqual([len((await self.node.next()).keys) for _ in range(2)], [256, 44])

    async def test_calls_gather_while_all_connections_are_busy_and_a_cancelled_one_is_not_sent(self) -> None:
        await self.fill_the_pool()
        calls = []
        for key in "abc":
            calls += self.puts(key)
            await asyncio.sleep(0.01)
        calls[1].cancel()
        self.first_request.succeed()
        await self.expect(COMBINE, "ac")
        self.assertEqual(self.node.connections, CONNECTIONS_MAX)

    async def test_a_call_that_gets_no_connection_in_time_is_not_applied(self) -> None:
        await self.fill_the_pool()
        with mock.patch.object(self.kv._transport, "timeout_s", 0.1):
            for call in self.puts("ab"):
                with self.fails(kvnode.UnavailableError, "KV-OP-003"):
                    await call
        self.first_request.succeed()
        self.puts("cd")
        self.assertLessEqual(set((await self.node.next()).keys), set("cd"))

    async def test_a_call_that_is_cancelled_just_before_the_sending_is_not_sent(self) -> None:
        self.puts("ab")
        (await self.expect(COMBINE, "ab")).succeed()
        await eventually(lambda: not background())
        calls = self.puts("abc")
        # This task runs again before the request's task starts, and that runs before the cancelled one.
        await asyncio.sleep(0)
        calls[1].cancel()
        await self.expect(COMBINE, "ac")

    async def test_a_request_ends_when_its_last_call_is_cancelled(self) -> None:
        calls = self.puts("abc")
        request = await self.expect(COMBINE, "abc")
        calls[0].cancel()
        request.results(version(0, 1), version(1, 2))
        self.assertEqual(await calls[1], 2)
        calls[2].cancel()
        await eventually(lambda: not background() and self.node.open_connections == 1)

    async def test_each_call_has_its_own_timeout(self) -> None:
        await self.fill_the_pool()
        [patient] = self.puts("a")
        await asyncio.sleep(0)
        with mock.patch.object(self.kv._transport, "timeout_s", 3):
            [hasty] = self.puts("b")
            await asyncio.sleep(0)
        self.first_request.succeed()
        request = await self.expect(COMBINE, "ab")
        with self.fails(kvnode.OutcomeUnknownError, "KV-OP-002"):
            await hasty
        request.succeed()
        self.assertEqual(await patient, 1)

    async def test_a_result_that_arrives_while_the_loop_is_blocked_beats_the_timeout(self) -> None:
        await self.use(self.node.endpoint, timeout=1)
        calls = self.puts("ab")
        (await self.expect(COMBINE, "ab")).succeed()
        time.sleep(1.2)  # noqa: ASYNC251 - it blocks the loop on purpose
        self.assertEqual(await asyncio.gather(*calls), [1, 1])

    async def test_an_error_before_the_first_response_applies_to_each_call(self) -> None:
        calls = self.puts("ab")
        (await self.expect(COMBINE, "ab")).refuse("KV-ACC-002")
        for call in calls:
            with self.fails(kvnode.AccessDeniedError, "KV-ACC-002"):
                await call
        self.assertIsNot(calls[0].exception(), calls[1].exception())

    async def test_a_refused_call_fails_over_on_its_own(self) -> None:
        other = await self.mock_node()
        await self.use([self.node.endpoint, other.endpoint])
        calls = self.puts("ab")
        error = {"message": "what", "metadata": report(NOT_READY)}
        (await self.expect(COMBINE, "ab")).results(version(0, 5), {"index": 1, "result": {"error": error}})
        (await self.expect("kv/put", "b", other)).succeed()
        self.assertEqual(await asyncio.gather(*calls), [5, 1])

    async def test_after_the_first_response_every_failure_leaves_the_outcome_unknown(self) -> None:
        faults: list[Callable[[Received], object]] = [
            lambda request: request.writer.close(),
            lambda request: request.end(),
            lambda request: request.refuse(NOT_READY),
            lambda request: request.refuse("KV-REQ-004"),
            lambda request: request.results(version(0, 1)),
            lambda request: request.results(version(2, 1)),
            lambda request: request.results(declined=(0,)),
            lambda request: request.results({"index": 1, "result": {}}),
            lambda request: request.line({}),
            lambda _: [task.cancel() for task in background()],
        ]
        for fault in faults:
            answered, unanswered = self.puts("ab")
            request = await self.expect(COMBINE, "ab")
            request.results(version(0, 1))
            self.assertEqual(await answered, 1)
            fault(request)
            with self.fails(kvnode.OutcomeUnknownError, "KV-CONN-003"):
                await unanswered

    async def test_reads_are_repeated_after_a_broken_stream(self) -> None:
        calls = [self.start(self.kv.get(key)) for key in "ab"]
        request = await self.expect(COMBINE, "ab")
        request.results({"index": 0, "result": {"get": {"value": "A"}}})
        request.writer.close()
        request = await self.expect("kv/get", "b")
        request.line({"value": "B"})
        request.end()
        self.assertEqual(await asyncio.gather(*calls), ["A", "B"])

    @slow
    async def test_reads_leave_a_silent_node_and_writes_wait_for_it(self) -> None:
        await self.use([self.node.endpoint, self.ring.endpoints[0]], timeout=600)
        writes = self.puts("ab")
        request = await self.expect(COMBINE, "ab")
        self.node.is_silent = True
        reads = asyncio.gather(self.kv.get(self.name, 1), self.kv.get(self.name, 2))
        await self.expect(COMBINE, [self.name] * 2)
        self.assertEqual(await asyncio.wait_for(reads, TIMEOUT_S), [1, 2])
        request.succeed()
        self.assertEqual(await asyncio.gather(*writes), [1, 1])

    async def check_pause(self) -> None:
        """Checks that the node gets single calls until its pause has ended."""
        self.puts("xy")
        await self.serve_singly("xy")
        self.kv._transport.nodes.preferred.single_calls_until = time.monotonic()
        self.puts("xy")
        await self.expect(COMBINE, "xy")

    async def test_a_node_without_memory_for_the_request_gets_single_calls(self) -> None:
        calls = self.puts("ab")
        (await self.expect(COMBINE, "ab")).refuse("KV-REQ-007")
        await self.serve_singly("ab")
        self.assertEqual(await asyncio.gather(*calls), [1, 1])

    async def test_a_proxy_that_forbids_or_lacks_the_method_gets_single_calls_for_a_while(self) -> None:
        for status in (403, 404, 405):
            await self.use(self.node.endpoint)
            calls = self.puts("ab")
            request = await self.expect(COMBINE, "ab")
            request.line("an error page", status)
            request.end()
            await self.serve_singly("ab")
            self.assertEqual(await asyncio.gather(*calls), [1, 1])
            await self.check_pause()

    async def test_a_proxy_that_has_lost_its_node_leaves_the_outcome_unknown(self) -> None:
        calls = self.puts("ab")
        request = await self.expect(COMBINE, "ab")
        request.line("an error page", 502)
        request.end()
        for call in calls:
            with self.fails(kvnode.OutcomeUnknownError, "KV-CONN-002"):
                await call

    async def test_declined_calls_are_sent_singly_and_half_a_request_starts_a_pause(self) -> None:
        with mock.patch.object(_combining, "DECLINED_PAUSE_S", 3600):
            for keys in ("abc", "ab"):
                calls = self.puts(keys)
                request = await self.expect(COMBINE, keys)
                request.results(*(version(index, 2) for index in range(1, len(keys))), declined=(0,))
                await self.serve_singly("a")
                self.assertEqual((await asyncio.gather(*calls))[:2], [1, 2])
        await self.check_pause()

    async def test_closing_the_client_ends_idle_requests_and_lets_calls_finish(self) -> None:
        answered = self.puts("ab")
        (await self.expect(COMBINE, "ab")).results(version(0, 1), version(1, 1))
        await asyncio.gather(*answered)
        waiting = self.puts("cd")
        request = await self.expect(COMBINE, "cd")
        await self.kv.close()
        self.assertEqual(len(background()), 1)
        request.results(version(0, 1), version(1, 2))
        self.assertEqual((await asyncio.gather(*waiting), background()), ([1, 2], set()))

    async def test_closing_the_client_ends_the_calls_that_wait_for_a_connection(self) -> None:
        await self.fill_the_pool()
        calls = self.puts("ab")
        await asyncio.sleep(0.01)
        await self.kv.close()
        for call in calls:
            with self.assertRaisesRegex(RuntimeError, "closed"):
                await call


Call = Callable[[aio.Client, str], Awaitable[Any]]


def nested(depth: int) -> Any:
    return functools.reduce(lambda inner, _: [inner], range(depth), 0)


class WithRing(AsyncCase):
    async def asyncSetUp(self) -> None:
        await super().asyncSetUp()
        self.kv = self.connect(self.ring.endpoints[0], route_to_leader=False)
        # The method of each request, except for those of `outcome` itself.
        self.requests: list[str] = []
        exchange = _attempt.Attempt.exchange

        def record(attempt: _attempt.Attempt, method: str, *args: Any) -> Any:
            if method != "kv/describe":
                self.requests.append(method)
            return exchange(attempt, method, *args)

        patch = mock.patch.object(_attempt.Attempt, "exchange", record)
        self.addCleanup(patch.stop)
        patch.start()

    async def outcome(self, call: Call, key: str) -> Any:
        """Returns a call's result or error, without the name and the version of its key."""
        try:
            result = await call(self.kv, key)
        except (kvnode.Error, ValueError) as error:
            return re.sub(r"(?<![-\d])\d+", "N", repr(error).replace(key, "KEY"))
        if isinstance(result, kvnode.Stale):
            return result.value, result.age is None
        if type(result) is int and result == (await self.kv.entry(key)).version:
            return "its version"
        return result

    async def test_results_and_errors_equal_those_of_single_calls(self) -> None:
        calls: list[Call] = [
            lambda kv, key: kv.get(key, "default"),
            lambda kv, key: kv.delete(key),
            lambda kv, key: kv.cas(key, 1, 2),
            lambda kv, key: kv.set_ttl(key, 60),
            lambda kv, key: kv.put(key, 1, if_version=3),
            lambda kv, key: kv.put(key, None, if_absent=True),
            lambda kv, key: kv.get(key, "default"),
            lambda kv, key: kv.put(key, 1, if_absent=True),
            lambda kv, key: kv.put(key, [b"\xff", 2**3000, 0.5, "é", {"error": None}], ttl=600),
            lambda kv, key: kv.get(key),
            lambda kv, key: kv.incr(key),
            lambda kv, key: kv.update_list(key, add=[1], remove=[0.5]),
            lambda kv, key: kv.update_list(key, remove=["absent"], keep_ttl=True),
            lambda kv, key: kv.put(key, 1, keep_ttl=True),
            lambda kv, key: kv.incr(key, -2, keep_ttl=True),
            lambda kv, key: kv.set_ttl(key, None),
            lambda kv, key: kv.incr(key, 0.5),
            lambda kv, key: kv.cas(key, 0, 1),
            lambda kv, key: kv.cas(key, -0.5, {"a": 1}, keep_ttl=True),
            lambda kv, key: kv.patch(key, {"b": 2}),
            lambda kv, key: kv.patch(key, [{"op": "test", "path": "/b", "value": 3}], keep_ttl=True),
            lambda kv, key: kv.patch(key, [{"op": "unknown"}]),
            lambda kv, key: kv.get_stale(key, max_age=0),
            lambda kv, key: kv.delete(key, if_version=1),
            lambda kv, key: kv.delete(key),
            lambda kv, key: kv.get_stale(key, "default", max_age=0),
        ]
        for number, call in enumerate(calls):
            self.requests.clear()
            single, *combined = await asyncio.gather(*(self.outcome(call, f"{self.name}/{n}") for n in range(3)))
            self.assertEqual((combined, self.requests.count(COMBINE), len(self.requests)), ([single] * 2, 1, 2), number)

    async def test_the_same_holds_in_collections_and_each_may_be_another_one(self) -> None:
        spaces = [self.kv.collection(f"{self.name}/{n}") for n in range(3)]
        for keys in spaces:
            self.ring.call("collections/grant", collection=keys.name, lease=7, ttl_seconds=600)
        calls: list[Callable[[aio.Collection], Awaitable[Any]]] = [
            lambda keys: keys.get("k", "default"),
            lambda keys: keys.delete("k"),
            lambda keys: keys.put("k", 1, lease=8),
            lambda keys: keys.put("k", [b"x", None], lease=7),
            lambda keys: keys.get("k"),
            lambda keys: keys.put("k", 1, if_absent=True),
            lambda keys: keys.incr("k"),
            lambda keys: keys.put("k", b"x"),
            lambda keys: keys.cas("k", b"x", 0.5),
            lambda keys: keys.incr("k", ttl=600),
            lambda keys: keys.set_ttl("k", None),
            lambda keys: keys.delete("k", if_version=1),
            lambda keys: keys.delete("k"),
        ]
        for number, call in enumerate(calls):
            self.requests.clear()
            results = await asyncio.gather(*map(call, spaces), return_exceptions=True)
            self.assertEqual((self.requests.count(COMBINE), len(self.requests)), (1, 2), number)
            for position, (keys, result) in enumerate(zip(spaces, results, strict=True)):
                if isinstance(result, kvnode.Error):
                    results[position] = type(result), result.code
                elif type(result) is int:
                    results[position] = result == (await keys.entry("k")).version
            self.assertEqual(results[1:], results[:1] * 2, number)

    async def test_a_malformed_call_fails_as_it_does_alone_and_fails_no_other(self) -> None:
        calls: list[Callable[[Any, str], Awaitable[Any]]] = [
            lambda kv, _: kv.put(7, 1),
            lambda kv, _: kv.put(["key"], 1, ttl=60),
            lambda kv, _: kv.incr({"key": "key"}, keep_ttl=True),
            lambda kv, key: kv.put(key, "\ud800"),
            lambda kv, key: kv.put(key, 1, if_version=True),
            lambda kv, key: kv.put(key, 1, if_version=2**65),
            lambda kv, key: kv.put(key, 1, ttl=1e30),
            lambda kv, key: kv.put(key, nested(128)),
        ]
        for number, call in enumerate(calls):
            alone = await self.outcome(call, self.name)
            self.assertRegex(alone, "KV-REQ-001|UnicodeEncodeError")
            self.requests.clear()
            others = [self.kv.incr(f"{self.name}/{n}") for n in range(3)]
            outcomes = await asyncio.gather(*others, self.outcome(call, self.name))
            self.assertEqual(outcomes, [number + 1] * 3 + [alone])
            self.assertIn(COMBINE, self.requests)

    async def test_a_value_may_be_as_deep_as_in_a_single_call(self) -> None:
        await asyncio.gather(*(self.kv.put(f"{self.name}/{n}", nested(n), ttl=600) for n in range(110, 126)))
        self.assertIn(COMBINE, self.requests)
        values = await asyncio.gather(*(self.kv.get(f"{self.name}/{n}") for n in range(110, 126)))
        self.assertEqual(values, [nested(n) for n in range(110, 126)])

    async def test_calls_that_grow_most_as_protobuf_fit_into_their_requests(self) -> None:
        keys = [f"{self.name}/{n}" for n in range(33)]
        await asyncio.gather(*(self.kv.update_list(key, add=[0.0] * 980) for key in keys))
        self.assertCountEqual(self.requests, ["kv/add_del_on_list", *[COMBINE] * 8])

    async def test_large_values_are_read_beside_small_ones(self) -> None:
        values = {f"{self.name}/{n}": "x" * size for n, size in enumerate([1, 2, 1 << 20, 3, 4])}
        await asyncio.gather(*(self.kv.put(key, value) for key, value in values.items()))
        self.requests.clear()
        self.assertEqual(await asyncio.gather(*map(self.kv.get, values)), list(values.values()))
        self.assertCountEqual(self.requests, [COMBINE, "kv/get", "kv/get"])

    async def test_a_reserved_key_delays_no_other_call(self) -> None:
        keys, deadline = [f"{self.name}/{n}" for n in range(3)], time.monotonic() + TIMEOUT_S
        has_overtaken = False
        # A reservation delays writes only briefly, which a slow machine may miss.
        while not has_overtaken:
            self.assertLess(time.monotonic(), deadline)
            self.ring.call("transactions/execute", operations=[{"get": {"key": keys[1]}}], conflicts=1)
            self.requests.clear()
            first, reserved, free = (asyncio.create_task(self.kv.put(key, 1)) for key in keys)
            await free
            has_overtaken = not (await asyncio.wait([reserved], timeout=0.1))[0]
            await asyncio.gather(first, reserved)
            self.assertCountEqual(self.requests, ["kv/put", COMBINE])

    @slow
    async def test_each_call_has_its_own_permission_check(self) -> None:
        ring = self.closing(Ring(1))
        token = ring.output("user", "add", "shop", "--users", "users.toml", "--write", "shop/", "--monitor").strip()
        ring.start(["--users", "users.toml"], ["--token", token])
        self.kv = self.connect(ring.endpoints, token=token)
        calls = (self.outcome(lambda kv, key: kv.incr(key, 0.5), key) for key in ("stock", "shop/a", "stock", "shop/b"))
        refused, *combined = await asyncio.gather(*calls)
        self.assertIn("KV-ACC-003", refused)
        self.assertEqual(combined, [0.5, refused, 0.5])
        self.assertCountEqual(self.requests, ["kv/add_on_number", COMBINE])

    async def test_many_tasks_need_few_requests_and_each_write_is_applied_once(self) -> None:
        kv = self.connect(self.ring.endpoints)

        async def count(n: int) -> list[int]:
            return [await kv.incr(f"{self.name}/{n}") for _ in range(4)]

        self.assertEqual(await asyncio.gather(*map(count, range(256))), [[1, 2, 3, 4]] * 256)
        self.assertLess(len(self.requests), 512)

    async def test_writes_whose_response_is_lost_are_not_repeated(self) -> None:
        proxy = self.closing(Proxy(self.ring.endpoints[0]))
        kv, keys = self.connect(proxy.endpoint), [f"{self.name}/{n}" for n in range(3)]
        proxy.lose_response_to = COMBINE.encode()
        first, *lost = await asyncio.gather(*map(kv.incr, keys), return_exceptions=True)
        self.assertEqual((first, [type(each) for each in lost]), (1, [kvnode.OutcomeUnknownError] * 2))
        self.assertCountEqual(self.requests, ["kv/add_on_number", COMBINE])
