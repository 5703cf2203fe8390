"""Sends the small calls that tasks make to one node at the same time as one request of `Kv.Combine`.

It replaces one attempt of each call, so retries, routing and failover treat a result as that of a single call.
Only calls with the same `Plan` share a request. Reads can therefore leave a silent node, while writes wait for it.

Invariants:
1. A call waits for no timer and for no other call's result.
2. A call that was cancelled or has timed out is not sent afterwards.
3. A sent call is sent again singly only if the node has declined it, or it or a proxy has refused the request.
4. After the first response, a failure of the request gives each unanswered call an unknown outcome.
5. A request's task ends with the last of its calls, except that it may then read the end of a complete response.
6. Writes pass an HTTP proxy singly, because each needs a ticket there.
7. Calls in collections share no request with those on plain keys, because only some nodes combine them.
"""

import asyncio
import copy
import math
import time
from collections.abc import Callable
from typing import TypeVar, cast

from . import _wire
from ._attempt import ENDPOINT_REJECTED, Attempt, Plan, is_not_routed, no_response, no_slot, parse
from ._nodes import Node, Nodes
from ._runtime import Work
from ._shortcut import COMBINED_ITEMS, Shortcut
from ._socket import BYTES_PER_S_MIN
from ._values import Value
from ._wire import Message
from .errors import Error, NotAppliedError

T = TypeVar("T")
# The response to a call, and when the call was sent.
Answer = tuple[Message, float]

CALL_BYTES_MAX = 4 << 10
CALLS_MAX = 256
# A node accepts 64 KiB of protobuf. That form is longest for a list of short floats, with 13 bytes for "0.0,".
REQUEST_BYTES_MAX = (64 << 10) // 4
# A node parses fewer than 128 levels of JSON, which include those around the call.
CONTAINERS_MAX = 120
# How long a node gets single calls after it has declined half of a request.
DECLINED_PAUSE_S = 1.0
# The same behind a proxy that passes only the methods that it knows.
PROXY_PAUSE_S = 60.0
# The same after the refusals of a request that its calls might not meet on their own.
PAUSE_S_BY_REFUSAL = {
    ENDPOINT_REJECTED: PROXY_PAUSE_S,
    # A node that is short of memory still takes small requests.
    _wire.NO_MEMORY_FOR_REQUEST: DECLINED_PAUSE_S,
}

UNSIGNED_FIELDS = ("version", "ttl_milliseconds", "ttl_if_none_milliseconds", "max_age_milliseconds")


class Combiner:
    """The combined calls of one client. Only those of the same event loop share a request."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        # The latest request for each plan and kind of keys, until its task has ended.
        self._latest: dict[tuple[asyncio.AbstractEventLoop, Plan, bool], _Request] = {}
        # The number of calls in progress at each node that could be combined.
        self._in_progress: dict[tuple[asyncio.AbstractEventLoop, Node], int] = {}
        self._requests: set[_Request] = set()

    @staticmethod
    def encode(shortcut: Shortcut) -> bytes | None:
        """Returns a call's part of a request. A node rejects a request as a whole, so a doubtful call has none."""
        call: Message = {"operation": shortcut.operation}
        if shortcut.collection:
            call["collection"] = shortcut.collection
        if not _is_small_and_typed(call):
            return None
        text = _wire.dumps(call)
        return text if len(text) <= CALL_BYTES_MAX and text.count(b"[") + text.count(b"{") <= CONTAINERS_MAX else None

    async def attempt(
        self, plan: Plan, text: bytes, is_item: bool, deadline: float, limit_s: float, singly: Callable[[], Work[T]]
    ) -> T:
        """Makes one attempt of a call that `encode` has accepted. For such a call, `singly` returns an `Answer`."""
        loop, node = asyncio.get_running_loop(), plan.node
        others = self._in_progress.get((loop, node), 0)
        self._in_progress[loop, node] = others + 1
        try:
            if others and time.monotonic() >= node.single_calls_until:
                request = self._latest.get((loop, plan, is_item))
                if request is None or not request.has_room_for(text):
                    request = self._start(loop, plan, is_item)
                if (answer := await request.run(_Call(text, deadline, limit_s))) is not None:
                    return cast(T, answer)
            return await singly()
        finally:
            self._in_progress[loop, node] -= 1
            if not self._in_progress[loop, node]:
                del self._in_progress[loop, node]

    def _start(self, loop: asyncio.AbstractEventLoop, plan: Plan, has_items: bool) -> "_Request":
        group = loop, plan, has_items
        request = self._latest[group] = _Request(self._nodes, plan, has_items)
        self._requests.add(request)

        def forget(_: object) -> None:
            self._requests.remove(request)
            if self._latest.get(group) is request:
                del self._latest[group]

        request.task.add_done_callback(forget)
        return request

    async def close(self) -> None:
        """Ends the requests that no call waits for. Calls in progress go on, as single ones do."""
        loop = asyncio.get_running_loop()
        tasks = [each.task for each in self._requests.copy() if not each.calls and each.task.get_loop() is loop]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)


def _pause_after(error: Error) -> float | None:
    """Returns for how long a node gets single calls, if the error is a refusal of the request as a whole."""
    if isinstance(error, NotAppliedError):
        return PAUSE_S_BY_REFUSAL.get(error.code)
    return PROXY_PAUSE_S if is_not_routed(error) else None


def _is_small_and_typed(request: Message) -> bool:
    """Checks the fields that come from the program. A large value is not copied just to measure the call."""
    for name, field in request.items():
        if name in ("key", "collection"):
            is_right = isinstance(field, str)
        elif name in UNSIGNED_FIELDS:
            is_right = type(field) is int and 0 <= field < 1 << 64
        elif name == "lease":
            is_right = type(field) is int and abs(field) < 1 << 63
        elif isinstance(field, Value):
            is_right = len(field.raw or field.text()) <= CALL_BYTES_MAX
        else:
            is_right = not isinstance(field, dict) or _is_small_and_typed(field)
        if not is_right:
            return False
    return True


class _Call:
    def __init__(self, text: bytes, deadline: float, limit_s: float) -> None:
        self.text, self.deadline, self.limit_s = text, deadline, limit_s
        # When its wait for a slot, or for its result, times out.
        self.due = deadline
        self.timer: asyncio.TimerHandle
        # None means that it must be sent singly.
        self.outcome: asyncio.Future[Answer | Error | None] = asyncio.get_running_loop().create_future()


class _Request:
    """It takes calls until its task has a slot. If one is free, that is in the next iteration of the event loop."""

    def __init__(self, nodes: Nodes, plan: Plan, has_items: bool) -> None:
        self._plan = plan
        self._has_items = has_items
        # Those that wait, in the order of their arrival.
        self.calls: dict[_Call, None] = {}
        self._text_bytes = 0
        self._takes_calls = True
        self._sent: list[_Call] = []
        self._has_response = False
        self.task = asyncio.create_task(self._send(nodes), name="kvnode-combine")
        self.task.add_done_callback(self._end_remaining)

    def has_room_for(self, text: bytes) -> bool:
        return self._takes_calls and len(self.calls) < CALLS_MAX and self._text_bytes + len(text) <= REQUEST_BYTES_MAX

    async def run(self, call: _Call) -> Answer | None:
        """Adds a call, and waits for its answer. Returns None if it must be sent singly."""
        self.calls[call] = None
        self._text_bytes += len(call.text)
        self._set_timer(call)
        try:
            outcome = await call.outcome
        finally:
            self._abandon(call, None)
        if isinstance(outcome, Error):
            raise outcome
        return outcome

    def _set_timer(self, call: _Call) -> None:
        # Sending sets a new due time, which is at least one step away.
        delay_s, loop = min(call.due - time.monotonic(), self._plan.step_s), self.task.get_loop()
        # If the program has blocked the loop, what has arrived meanwhile takes precedence over the timeout.
        call.timer = loop.call_later(delay_s, loop.call_soon, self._on_timer, call)

    def _on_timer(self, call: _Call) -> None:
        if call not in self.calls:
            return
        node = self._plan.node
        if time.monotonic() < call.due:
            self._set_timer(call)
        elif self._sent:
            # The idle connections may have died silently too.
            node.disconnect()
            self._abandon(call, no_response(node, TimeoutError("timed out")))
        else:
            self._abandon(call, no_slot(node))

    def _end(self, call: _Call, outcome: Answer | Error | None) -> None:
        if call in self.calls:
            del self.calls[call]
            self._text_bytes -= len(call.text)
            call.timer.cancel()
            if not call.outcome.cancelled():
                call.outcome.set_result(outcome)

    def _abandon(self, call: _Call, error: Error | None) -> None:
        """Ends a call that still waits, and the request if that was its last one."""
        if call in self.calls:
            self._end(call, error)
            if not self.calls:
                self._takes_calls = False
                self.task.cancel()

    def _end_all(self, error: Error | None) -> None:
        self._takes_calls = False
        for call in list(self.calls):
            self._end(call, copy.copy(error))

    def _end_remaining(self, _: object) -> None:
        """Calls are left only if the program has cancelled the task, or if it has raised an unexpected exception."""
        if self.calls:
            self._end_all(self._broken("the task that reads the response has ended") if self._sent else None)

    def _broken(self, cause: str) -> Error:
        return no_response(self._plan.node, ConnectionError(cause))

    async def _send(self, nodes: Nodes) -> None:
        plan = self._plan
        try:
            with Attempt(nodes, plan.node, plan.may_leave, plan.is_urgent) as attempt:
                await attempt.wait_for_slot(plan.lane, math.inf)
                self._takes_calls = False
                if len(self.calls) > 1:
                    # The steps before sending have their own timeouts.
                    for call in self.calls:
                        call.due = math.inf
                    await attempt.prepare(plan)
                    if await self._may_be_sent(attempt):
                        await self._exchange(attempt)
                    else:
                        attempt.put_back()
            self._end_all(None)
        except Error as error:
            if self._has_response and isinstance(error, NotAppliedError):
                self._end_all(self._broken(f"the response has ended with {error.code}: {error.cause}"))
            elif (pause_s := _pause_after(error)) is not None:
                plan.node.single_calls_until = time.monotonic() + pause_s
                self._end_all(None)
            else:
                self._end_all(error)

    async def _may_be_sent(self, attempt: Attempt) -> bool:
        if not self._has_items:
            return attempt.connection.is_direct or not self._plan.is_write
        if attempt.connection.answered_at == -math.inf and not self._plan.is_write:
            # The node announces its features in its first response.
            await attempt.confirm(needs_ready=False, always=True)
        return COMBINED_ITEMS in attempt.connection.features

    async def _exchange(self, attempt: Attempt) -> None:
        # A task that was just cancelled has not yet abandoned its call.
        self._sent = [call for call in self.calls if not call.outcome.cancelled()]
        if self._sent:
            body = b'{"calls":[%s]}' % b",".join(call.text for call in self._sent)
            self._sent_at = now = time.monotonic()
            for call in self._sent:
                call.due = now + self._plan.limit(call.limit_s, call.deadline - now) + len(body) / BYTES_PER_S_MIN
            await attempt.exchange("kv/combine", body, max(call.due for call in self._sent) - now, self._receive)

    async def _receive(self, attempt: Attempt) -> None:
        node, unanswered, declined = attempt.node, dict(enumerate(self._sent)), 0
        while self.calls:
            response = parse(node, await attempt.connection.read_line())
            self._has_response = True
            try:
                for each in response["results"]:
                    ((kind, result),) = each["result"].items()
                    outcome = _wire.error_of_operation(result) if kind == "error" else (result, self._sent_at)
                    self._end(unanswered.pop(each["index"]), outcome)
                for index in response["declined"]:
                    self._end(unanswered.pop(index), None)
                    declined += 1
            except (ValueError, LookupError, TypeError, AttributeError) as error:
                raise ConnectionError(f"the response is malformed: {error!r}") from error
            if 2 * declined >= len(self._sent):
                node.single_calls_until = time.monotonic() + DECLINED_PAUSE_S
        if not unanswered and node.is_open and await attempt.connection.read_end():
            attempt.put_back()
