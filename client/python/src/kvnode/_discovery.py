"""Learns the ring's members and leaders in the background.

Invariants:
1. No call waits for it, and a client that makes only a few calls in its first second never starts it.
2. It starts using members only if a given endpoint is the address that its node advertises. Behind a proxy or NAT, the
   advertised addresses belong to another network, so the client sends nothing there.
3. A member is used only after it has answered with its ID at its address.
4. The given endpoints decide which ring the client follows. Members are asked only if those do not answer.
"""

import contextlib
import functools
import logging
import math
import random
import socket
import time
from collections import Counter
from typing import TypeVar

from . import _wire
from ._advice import PERMISSION_DENIED
from ._attempt import Attempt
from ._nodes import Node, Nodes, Target
from ._routes import Leaders
from ._socket import is_name
from ._wire import Message
from .errors import Error

T = TypeVar("T")

log = logging.getLogger("kvnode")

# The first refresh starts with this call, or with an earlier one that comes so long after the first.
FIRST_REFRESH_CALLS = 20
FIRST_REFRESH_S = 1.0
REFRESH_INTERVAL_S = 3.0
# The interval while the client is behind a proxy, or may not list the members.
RETRY_INTERVAL_S = 60.0
# How long a refresh goes on trying the addresses of members. The next one continues with others.
CHECKS_S = 3.0
STEP_TIMEOUT_S = 2.5
# In a larger ring, the other partitions' calls are forwarded.
MEMBERS_MAX = 128
ALIVE, LEFT = "STATE_ALIVE", "STATE_LEFT"


class Discovery:
    """It sends nothing while the client is idle."""

    def __init__(self, nodes: Nodes) -> None:
        self._nodes = nodes
        self._calls_until_first = FIRST_REFRESH_CALLS
        self._due = math.inf

    def note_use(self) -> None:
        """Starts a refresh if one is due."""
        now = time.monotonic()
        if self._calls_until_first > 0:
            self._calls_until_first -= 1
            self._due = min(self._due, now + FIRST_REFRESH_S) if self._calls_until_first else now
        if now >= self._due:
            self._calls_until_first = 0
            # Unlike a flag, this time also passes in a child that was forked during a refresh.
            self._due = now + RETRY_INTERVAL_S
            # No thread can start while the interpreter exits, which must not fail the call.
            with contextlib.suppress(RuntimeError):
                self._nodes.runtime.spawn(self._refresh, "kvnode-discovery")

    async def _refresh(self) -> None:
        interval_s = REFRESH_INTERVAL_S
        try:
            for source in self._sources():
                try:
                    if not await self._learn_from(source):
                        interval_s = RETRY_INTERVAL_S
                    return
                except Error as error:
                    log.debug("cannot list the members at %s: %s: %s", source.target, error.code, error.cause)
                    if error.code == PERMISSION_DENIED:
                        interval_s = RETRY_INTERVAL_S
                        return
        except (LookupError, TypeError, ValueError, ArithmeticError) as error:
            log.debug("the list of members is malformed: %r", error)
            interval_s = RETRY_INTERVAL_S
        except RuntimeError:
            # The interpreter is exiting, or the event loop is closing.
            pass
        finally:
            self._due = time.monotonic() + interval_s

    def _sources(self) -> list[Node]:
        nodes = self._nodes
        if not nodes.members:
            return nodes.in_order()[:1]
        members = _shuffled(list(nodes.members.values()))
        members.sort(key=lambda node: node.has_failed)
        return list(dict.fromkeys([*_shuffled(nodes.given())[:1], *members[:3]]))

    async def _ask(self, node: Node, method: str, needs_ready: bool) -> Message:
        with Attempt(self._nodes, node, may_leave=False, is_urgent=False) as attempt:
            await attempt.connect(STEP_TIMEOUT_S)
            if needs_ready:
                await attempt.confirm(needs_ready=True, always=True)
            return (await attempt.exchange(method, b"{}", STEP_TIMEOUT_S, Attempt.finish))[0]

    async def _learn_from(self, source: Node) -> bool:
        """Returns whether the client can use members. It asks only a ready node: a cut-off one sees no others."""
        nodes = self._nodes
        table = (await self._ask(source, "cluster/members", needs_ready=True))["members"]
        targets = _targets(table, source.target.is_tls)
        known = {member: node for member, node in nodes.members.items() if member in targets}
        if not known and not await self._is_same_place(source.target, targets.get(_wire.own_id(table))):
            nodes.set_members({}, None)
            return False
        leaders = Leaders(await self._ask(source, "cluster/leaders", needs_ready=False))
        members = {member: node for member, node in known.items() if node.advertised == targets[member] and node.is_open}
        alive = [member["node"]["id"] for member in table if member["state"] == ALIVE]
        for member, node in members.items():
            node.has_failed |= member not in alive
        nodes.set_members(members, leaders)

        deadline = time.monotonic() + CHECKS_S
        # The source comes first, so that a far member is never the nearest one that the client knows.
        own = _wire.own_id(table)
        for member in sorted(_shuffled([each for each in alive if each in targets]), key=lambda each: each != own):
            if time.monotonic() >= deadline or nodes.is_closed:
                break
            is_due = members[member].has_failed if member in members else len(members) < MEMBERS_MAX
            if is_due and (reached := await self._check(member, targets[member], members.get(member))):
                members = {**members, member: reached}
                nodes.set_members(members, leaders)
        return True

    async def _check(self, member: str, target: Target, known: Node | None) -> Node | None:
        """Returns the member's node if it answers with that ID. It counts as failed until it is ready."""
        node = known or await self._given_at(target)
        with contextlib.ExitStack() as unless_reached:
            if node is None:
                node = Node(target, self._nodes.runtime, self._nodes.credentials, member)
                unless_reached.callback(node.close)
            try:
                with Attempt(self._nodes, node, may_leave=False, is_urgent=False) as attempt:
                    await attempt.connect(STEP_TIMEOUT_S)
                    await attempt.identify(member)
                    node.has_failed = not await attempt.is_ready()
                    attempt.put_back()
            except Error as error:
                log.debug("cannot use the member %s: %s: %s", member, error.code, error.cause)
                return None
            unless_reached.pop_all()
        node.advertised = target
        return node

    async def _given_at(self, target: Target) -> Node | None:
        for node in self._nodes.given():
            if await self._is_same_place(node.target, target):
                return node
        return None

    async def _is_same_place(self, given: Target, advertised: Target | None) -> bool:
        if advertised is None or given.port != advertised.port:
            return False
        return not (await self._addresses(given)).isdisjoint(await self._addresses(advertised))

    async def _addresses(self, target: Target) -> set[str]:
        look_up = functools.partial(socket.getaddrinfo, target.address, target.port, type=socket.SOCK_STREAM)
        try:
            found = await self._nodes.runtime.offload(look_up) if is_name(target.address) else look_up()
        except OSError:
            return set()
        return {str(info[4][0]) for info in found}


def _targets(table: list[Message], is_tls: bool) -> dict[str, Target]:
    """Returns the members' addresses by ID. One that several live members advertise is that of a load balancer."""
    live = Counter(member["client_address"] for member in table if member["state"] == ALIVE)
    targets = {}
    for member in table:
        if member["state"] != LEFT and live[member["client_address"]] <= (member["state"] == ALIVE):
            with contextlib.suppress(ValueError):
                targets[member["node"]["id"]] = Target.parse(member["client_address"], is_tls)
    return targets


def _shuffled(items: list[T]) -> list[T]:
    """It leaves the program's seeded generator alone."""
    return random.SystemRandom().sample(items, len(items))
