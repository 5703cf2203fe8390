"""A lock, built on the same queue of keys as `kvnode lock`, the Rust client and etcd's lock recipe.

Each waiter has the key NAME/LEASE. The revision that created it is its place in the queue, and its fencing token.
The call `Collections.Lock` is not used, because it is silent while it waits, just like a node that has stalled.
"""

import contextlib
import math
import time

from ._advice import warn
from ._feed import CollectionFeed
from ._lease import Lease
from ._single_use import SingleUse
from ._transport import Effect, Transport
from ._values import Value
from ._watch import Watch
from ._wire import CALL_UNKNOWN, Message
from .errors import Error, HistoryGoneError, LockLostError, LockTimeoutError, RejectedError, UnavailableError

# The pause before a failed read of the queue is repeated, and how often a waiter looks at its lease.
PAUSE_S = 0.2


class Lock:
    """A lock that is held until it is released, as at the end of a `with` block; see `Collection.lock`.

    That block raises `LockLostError` if the lock was lost before its end. Unlike a `threading.Lock`, the object stands
    for one acquisition, so a second `with` block raises `RuntimeError`.

    Attributes:
        name: Its name.
        key: The holder's key in the queue.
        token: The fencing token, which is higher than that of every earlier holder. Have the protected resource refuse
            lower ones, because a holder that is paused cannot notice that it has lost the lock.
        lease: The lease that holds it. Stop working before its `remaining` reaches 0.
    """

    name: str
    key: str
    token: int
    lease: Lease

    def __init__(self, transport: Transport, name: str, lease: Lease) -> None:
        self.name = name
        self.lease = lease
        self.key = f"{name}/{lease.id:x}"
        self.token = 0
        self._transport = transport
        self._is_released = False
        self._use = SingleUse("lock")

    @staticmethod
    async def _open(
        transport: Transport, collection: str, name: str, ttl: float, timeout: float | None, holder: str
    ) -> "Lock":
        if not name:
            raise ValueError("a lock needs a name")
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        lock = Lock(transport, name, await Lease._open(transport, collection, ttl))
        await lock._acquire(holder, deadline)
        return lock

    async def _acquire(self, holder: str, deadline: float) -> None:
        try:
            self.token = await self._join(holder)
            revision = await self._wait_until_first(deadline)
        except BaseException as error:
            # A request to join that is still on its way fails without the lease.
            await self.lease._close_after(error)
            raise
        self._cancel_guard = self._transport.runtime.spawn(lambda: self._guard(revision), "kvnode-lock")

    async def _join(self, holder: str) -> int:
        span = {"key": self.key}
        edit = {
            "collection": self.lease.collection,
            "conditions": [{"span": span, "created": 0}],
            "then": [{"put": {"key": self.key, "value": Value(holder), "lease": self.lease.id}}],
            "otherwise": [{"range": {"span": span, "shows": "SHOWS_KEYS"}}],
        }
        # It counts as a read: repeating it keeps the place, and after a failure the key ends with its lease.
        joined = await self._transport.call("collections/edit", edit, Effect.READ)
        return int(joined["revision"] if joined["succeeded"] else joined["results"][0]["range"]["items"][0]["created"])

    async def _read_queue(self, span: Message) -> tuple[dict[int, Message], int]:
        """Returns the items by their places, and the revision that was read."""
        request: Message = {"collection": self.lease.collection, "span": span, "shows": "SHOWS_KEYS"}
        queue: dict[int, Message] = {}
        while True:
            page = await self._transport.call("collections/range", request)
            queue.update(_by_place(page))
            request.setdefault("revision", int(page["revision"]))
            if not page["is_more"]:
                return queue, request["revision"]
            request["after"] = page["items"][-1]["key"]

    async def _read_predecessor(self, span: Message) -> tuple[dict[int, Message], int]:
        """Like `_read_queue`, but may return only this waiter and the one before it."""
        request = {"collection": self.lease.collection, "span": span, "shows": "SHOWS_KEYS", "limit": 2}
        try:
            page = await self._transport.call("collections/range", {**request, "created_until": self.token})
        except RejectedError as error:
            if error.code != CALL_UNKNOWN:
                raise
            # The node has the previous release.
            return await self._read_queue(span)
        if page["is_more"] and len(page["items"]) < 2:
            # A node that is short of memory cuts a page.
            return await self._read_queue(span)
        return _by_place(page), int(page["revision"])

    async def _wait_until_first(self, deadline: float) -> int:
        """Returns a revision at which the lock was held. Outages are tolerated for as long as the lease lasts."""
        prefix, has_warned = f"{self.name}/", False
        while not self.lease.is_lost:
            try:
                # The error of a timeout names the holder, which may be far ahead.
                is_late = time.monotonic() >= deadline
                queue, revision = await (self._read_queue if is_late else self._read_predecessor)({"prefix": prefix})
                if queue.get(self.token, {}).get("key") != self.key or self.lease.is_lost:
                    break
                ahead = [place for place in queue if place < self.token]
                if not ahead:
                    return revision
                data = next((queue[place]["key"] for place in ahead if not _is_lock_entry(queue[place])), None)
                if data is None:
                    cause = f"it is held by the key {queue[min(ahead)]['key']!r}"
                    fix = "pass a longer timeout; 'kvnode locks' shows the holder"
                else:
                    cause = f"the key {data!r} belongs to no lock, but every older key under {prefix!r} blocks this one"
                    fix = f"use a name under which no data is stored, such as {'locks/' + self.name!r}"
                if is_late:
                    raise LockTimeoutError("KV-CON-004", f"the lock {self.name!r} was not acquired in time", cause, fix)
                if data is not None and not has_warned:
                    has_warned = True
                    warn(f"the lock {self.name!r} is waiting: {cause}; {fix}")
                await self._await_deletion(queue[max(ahead)]["key"], revision, deadline)
            except (UnavailableError, HistoryGoneError):
                if time.monotonic() >= deadline:
                    raise
                await self.lease.wait_lost(PAUSE_S)
        cause = "its lease could not be renewed in time, its key was deleted, or the ring was recreated"
        fix = "acquire it again; a longer ttl tolerates longer pauses"
        raise UnavailableError("KV-COL-003", f"lost the place in the queue for {self.name!r}", cause, fix)

    async def _await_deletion(self, key: str, revision: int, deadline: float) -> None:
        """Waits until a key is deleted after a revision, the lease is lost, or the deadline has passed."""
        request = {"collection": self.lease.collection, "span": {"key": key}}
        feed = CollectionFeed(self._transport, request, start=revision + 1)
        async with await Watch._open(feed) as watch:
            while not self.lease.is_lost and (left_s := deadline - time.monotonic()) > 0:
                event = await watch.poll(min(left_s, PAUSE_S))
                if feed.closed.is_set() or (event is not None and event.is_deleted):
                    return

    async def _guard(self, revision: int) -> None:
        """Counts the lease as lost when the lock's key is deleted."""
        # A closed client raises RuntimeError.
        with contextlib.suppress(RuntimeError):
            while not self.lease.is_lost:
                try:
                    await self._await_deletion(self.key, revision, math.inf)
                except Error:
                    await self.lease.wait_lost(PAUSE_S)
                with contextlib.suppress(Error):
                    if not self.lease.is_lost:
                        queue, revision = await self._read_queue({"key": self.key})
                        if self.token not in queue:
                            self.lease._ended.set()

    @property
    def is_lost(self) -> bool:
        """Whether it is no longer held, or may not be."""
        return self.lease.is_lost

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost. Returns false if `timeout` seconds pass first."""
        return await self.lease.wait_lost(timeout)

    async def release(self) -> None:
        """Releases the lock. If this fails, it is released after its TTL."""
        self._is_released = True
        self._cancel_guard()
        await self.lease.revoke()

    async def __aenter__(self) -> "Lock":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter(has_ended=self._is_released)
        if self.is_lost:
            await self.lease.close()
            raise self._lost("before its block began", "acquire it again, directly in the `with` statement")
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        was_lost = self._use.is_this_process and self.is_lost and not self._is_released
        self._is_released = True
        self._cancel_guard()
        await self.lease._close_after(error)
        if was_lost and kind is None:
            fix = "check what the work has done; pass the token to the protected resource, or use a longer ttl"
            raise self._lost("while it was in use", fix)

    async def _abandon(self) -> None:
        await self.lease.close()

    def _lost(self, when: str, fix: str) -> LockLostError:
        cause = "its lease was revoked or could not be renewed in time, or its key was deleted"
        return LockLostError("KV-COL-006", f"the lock {self.name!r} was lost {when}", cause, fix)


def _by_place(page: Message) -> dict[int, Message]:
    return {int(item["created"]): item for item in page["items"]}


def _is_lock_entry(item: Message) -> bool:
    lease = int(item["lease"])
    return lease != 0 and str(item["key"]).endswith(f"/{lease:x}")
