"""The nodes that a client knows, the connections to them, and the order in which a call tries them."""

import contextlib
import functools
import math
import random
import socket
import threading
import time
import weakref
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from urllib.parse import urlsplit

from ._credentials import Credentials
from ._http import Connection
from ._routes import Leaders
from ._runtime import Runtime
from ._socket import Link, Socket, is_name

CLIENT_PORT = 8000
# A node closes a connection after 600 s without a request. A write must not race with that.
IDLE_MAX_S = 300
# A call that can be repeated saves the system call that checks a connection, if that has answered so recently.
TRUSTED_S = 0.002
# How many idle connections to a node are kept, and how many requests of tasks it gets at a time in each lane.
CONNECTIONS_MAX = 64
LOOKUP_INTERVAL_S = 10
# A failure or a new connection starts a lookup if the last one is this old. The connection waits as long for it.
LOOKUP_RECENT_S = 1.0
NODES_PER_NAME_MAX = 64
# The members share this many connections for routed calls. Further calls go to the preferred node, which forwards them.
ROUTED_CONNECTIONS = 128
# A node counts as near if it takes at most so much longer to answer than the nearest one, plus half of that one's time.
NEAR_S = 0.005


@dataclass(frozen=True)
class Target:
    """Where a node is. `address` is `host` itself, or one of the several addresses of that name."""

    host: str
    port: int
    is_tls: bool
    address: str

    @staticmethod
    def parse(endpoint: str, is_tls_default: bool) -> "Target":
        problem = (
            f"{endpoint.rpartition('@')[2]!r} is not an endpoint; use HOST[:PORT], with http:// or https:// if needed"
        )
        try:
            url = urlsplit(endpoint if "://" in endpoint else f"//{endpoint}")
            host, port = (url.hostname or "").encode("idna").decode(), url.port or CLIENT_PORT
        except ValueError:
            raise ValueError(problem) from None
        has_extras = url.path.strip("/") or url.query or "@" in url.netloc or " " in host
        if not host or has_extras or url.scheme not in ("", "http", "https"):
            raise ValueError(problem)
        return Target(host, port, url.scheme == "https" if url.scheme else is_tls_default, host)

    def with_port(self, host: str) -> str:
        return f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}"

    def __str__(self) -> str:
        return self.with_port(self.address)


class Node:
    """A node with its idle connections. A deque needs no lock, which a fork could leave locked."""

    def __init__(
        self, target: Target, runtime: Runtime, credentials: Credentials, expected_id: str | None = None
    ) -> None:
        self.target = target
        # It is set if the address was discovered, and not given.
        self.expected_id = expected_id
        # The address that it advertises, once it is known to be a member.
        self.advertised: Target | None = None
        # It then gets no routed calls, until it passes a check in the background.
        self.has_failed = False
        # Those in progress. The references are weak, because a signal handler's exception can skip a removal.
        self.attempts: set[weakref.ref[object]] = set()
        self.link = Link()
        self.slots = runtime.slots(CONNECTIONS_MAX)
        # Until when its calls are not combined.
        self.single_calls_until = -math.inf
        # The state of its health checks.
        self.checked_at = self.check_due = self.silent_at = self.unready_at = -math.inf
        self.was_ready = False
        self._runtime = runtime
        self.credentials = credentials
        self._idle: deque[Connection] = deque()
        self.is_open = True

    def take_idle(self, timeout_s: float, is_repeatable: bool = False) -> Connection | None:
        while True:
            try:
                connection = self._idle.pop()
            except IndexError:
                return None
            idle_s = time.monotonic() - connection.answered_at
            if idle_s <= IDLE_MAX_S and connection.is_reusable(is_repeatable and idle_s < TRUSTED_S):
                connection.socket.timeout_s = timeout_s
                return connection
            connection.close()

    async def connect(self, timeout_s: float) -> Connection:
        target = self.target
        context = await self._runtime.offload(self.credentials.tls_context) if target.is_tls else None
        opened = await Socket.open(self._runtime, self.link, target.address, target.port, timeout_s)
        try:
            if context is not None:
                await opened.start_tls(context, target.host)
        except BaseException:
            opened.close()
            raise
        return Connection(opened, target.with_port(target.host.partition("%")[0]))

    def has_old_connection(self, idle_s: float) -> bool:
        """Whether the next call would use a connection that has been idle for so long, and may have died silently."""
        try:
            return time.monotonic() - self._idle[-1].answered_at > idle_s
        except IndexError:
            return False

    def put_back(self, connection: Connection) -> None:
        connection.answered_at = time.monotonic()
        connection.socket.on_silence = None
        self.keep(connection)

    def keep(self, connection: Connection) -> None:
        if len(self._idle) < CONNECTIONS_MAX and self.is_open:
            self._idle.append(connection)
        else:
            connection.close()

    def disconnect(self, keep: int = 0) -> None:
        with contextlib.suppress(IndexError):
            while len(self._idle) > keep:
                self._idle.popleft().close()

    def dismiss_waiters(self) -> None:
        if self.slots is not None:
            self.slots.dismiss_waiters()

    def close(self) -> None:
        self.is_open = False
        self.dismiss_waiters()
        self.disconnect()


class Nodes:
    """The nodes of all endpoints and the discovered members, of which one is preferred.

    A name with several addresses is several nodes. Other threads replace the collections, and never change them.
    """

    def __init__(self, endpoints: str | Iterable[str], runtime: Runtime, credentials: Credentials) -> None:
        self.runtime = runtime
        self.credentials = credentials
        texts = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        targets = [Target.parse(text.strip(), credentials.uses_tls) for text in texts]
        if not targets:
            raise ValueError("there is no endpoint")
        self._by_endpoint = {target: [Node(target, runtime, credentials)] for target in targets}
        self._names = [target for target in self._by_endpoint if is_name(target.host)]
        self._lookup: threading.Thread | None = None
        self._looked_up_at = -math.inf
        self.members: dict[str, Node] = {}
        self._leaders: Leaders | None = None
        self._near: set[Node] = set()
        self.is_closed = False
        self._given = [node for (node,) in self._by_endpoint.values()]
        # The given nodes and the members from which `all` has last made its list, and that list.
        self._known: tuple[object, object, list[Node]] = (None, None, [])
        self.preferred = self._given[0]

    def given(self) -> list[Node]:
        return self._given

    def all(self) -> list[Node]:
        given, members, known = self._given, self.members, self._known
        if known[0] is not given or known[1] is not members:
            known = self._known = given, members, list(dict.fromkeys([*given, *members.values()]))
        return known[2]

    def _share(self) -> int:
        return max(ROUTED_CONNECTIONS // max(len(self.members), 1), 2)

    def set_members(self, members: dict[str, Node], leaders: Leaders | None) -> None:
        """Each client prefers a random one of the nearest members, and draws again when those change."""
        before, self.members, self._leaders = self.all(), members, leaders
        usable = [node for node in members.values() if not node.has_failed]
        near_s = 1.5 * min((node.link.fastest_s for node in usable), default=0) + NEAR_S
        near = [node for node in usable if node.link.fastest_s <= near_s]
        if near and (set(near) != self._near or self.preferred not in near):
            self.preferred = random.SystemRandom().choice(near)
        self._near, current = set(near), self.all()
        for node in {*before, *current}:
            if self.is_closed or node not in current:
                node.close()
            elif members and node is not self.preferred:
                node.disconnect(keep=self._share())

    def partition_of(self, key: str) -> int | None:
        """Returns None until the client has learned the partitions."""
        leaders = self._leaders
        return None if leaders is None else leaders.partition_of(key)

    @property
    def spreads_reads(self) -> bool:
        """Whether reads of plain keys go to the preferred node, which each client has chosen at random."""
        leaders = self._leaders
        return leaders is not None and leaders.spreads_reads

    def first(self, key: str | None) -> Node:
        """Returns the leader of a key, or else the preferred node."""
        if self._names:
            self._start_lookup(LOOKUP_INTERVAL_S)
        leaders = self._leaders
        leader = None if key is None or leaders is None else self.members.get(leaders.leader_of(key))
        # Every member has a share of at least two.
        if leader is not None and (len(leader.attempts) < 2 or len(leader.attempts) < self._share()):
            return leader
        return self.preferred

    def in_order(self, key: str | None = None) -> list[Node]:
        """Returns the nodes, starting with the leader of a key or else with the preferred one."""
        nodes, preferred = self.all(), self.preferred
        start = nodes.index(preferred) if preferred in nodes else 0
        nodes = nodes[start:] + nodes[:start]
        if self.members and self._leaders is not None:
            first = self.first(key)
            nodes.sort(key=lambda node: (node.has_failed, node is not first, node not in self._near))
        return nodes

    def for_call(self, key: str | None, begun_at: Node | None) -> Iterator[Node]:
        """Like `in_order`, but it sorts the nodes only if the first one has failed."""
        first = begun_at or self.first(key)
        if begun_at is None and (first.has_failed or not first.is_open):
            yield from self.in_order(key)
        else:
            yield first
            yield from (node for node in self.in_order(key) if node is not first)

    def avoid(self, node: Node) -> None:
        """Prefers the next node, unless another call has already moved on."""
        nodes, node.has_failed = self.in_order(), True
        if nodes[0] is node:
            self.preferred = nodes[1 % len(nodes)]
        self._start_lookup(LOOKUP_RECENT_S)

    async def take(self, node: Node, timeout_s: float) -> Connection:
        """Returns an idle connection, or opens one."""
        return node.take_idle(timeout_s) or await self.connect(node, timeout_s)

    async def connect(self, node: Node, timeout_s: float) -> Connection:
        """Opens a connection. An address that its name has lost gets none, because another ring may have it by now."""
        if node.target.address != node.target.host:
            self._start_lookup(LOOKUP_RECENT_S)
            lookup, left_s = self._lookup, self._looked_up_at + LOOKUP_RECENT_S - time.monotonic()
            # The nodes stay usable while DNS is down.
            if lookup is not None and lookup.is_alive() and left_s > 0:
                await self.runtime.offload(functools.partial(lookup.join, min(left_s, timeout_s)))
            if node not in self.given():
                raise ConnectionError(f"{node.target.host} no longer has this address")
        return await node.connect(timeout_s)

    def close(self) -> None:
        self.is_closed = True
        for node in self.all():
            node.close()

    def _start_lookup(self, age_max_s: float) -> None:
        """It runs in the background, because a lookup has no timeout."""
        now = time.monotonic()
        if self._names and now >= self._looked_up_at + age_max_s and not (self._lookup and self._lookup.is_alive()):
            lookup = threading.Thread(target=self._look_up, name="kvnode-lookup", daemon=True)
            # No thread can start while the interpreter exits, which must not fail the call.
            with contextlib.suppress(RuntimeError):
                lookup.start()
            self._lookup, self._looked_up_at = lookup, now

    def _look_up(self) -> None:
        for name in self._names:
            try:
                found = socket.getaddrinfo(name.host, name.port, type=socket.SOCK_STREAM)
            except OSError:
                continue
            addresses = list(dict.fromkeys(str(info[4][0]) for info in found))[:NODES_PER_NAME_MAX]
            targets = [replace(name, address=address) for address in addresses] if len(addresses) > 1 else [name]
            known = {node.target: node for node in self._by_endpoint[name]}
            self._by_endpoint[name] = [
                known.pop(each) if each in known else Node(each, self.runtime, self.credentials) for each in targets
            ]
            self._given = [node for nodes in self._by_endpoint.values() for node in nodes]
            for node in known.values():
                node.close()
