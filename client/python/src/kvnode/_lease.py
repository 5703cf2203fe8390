"""A lease that is renewed in the background.

Invariants:
1. The ring does not expire the lease while `remaining` is positive. That counts from when the last successful renewal
   was sent, and the leader counts from when it arrived.
2. A lease that is lost stays lost.
3. It is renewed only once the runtime would release it if the caller were interrupted.
"""

import contextlib
import math
import threading
import time
from dataclasses import dataclass
from typing import Protocol

from ._runtime import Flag
from ._single_use import SingleUse
from ._transport import Effect, Transport, log
from ._wire import SecondCollectionError, check_ttl
from .errors import Error, NotFoundError

# Most of the TTL is then left for a failover, and for the holder to stop its work.
RENEWALS_PER_TTL = 5
# A renewal moves on to the next node after a tenth of the TTL, or after this if that is shorter.
ATTEMPT_MAX_S = 2.0
PAUSE_S = 0.1


@dataclass(frozen=True)
class LeaseRef:
    """Names a lease that this client does not renew, such as that of another process; see `Collection.lease_by_id`."""

    collection: str
    id: int


class NamedLease(Protocol):
    """A `Lease` of either client, or a `LeaseRef`."""

    @property
    def collection(self) -> str: ...

    @property
    def id(self) -> int: ...


LeaseOrId = NamedLease | int


def lease_id(collection: str, lease: LeaseOrId | None) -> int:
    """Returns the ID of a lease of this collection, or 0 for None."""
    if lease is None:
        return 0
    if isinstance(lease, int):
        # A node would take 0 for no lease, and keep the key forever.
        if isinstance(lease, bool) or lease == 0:
            raise ValueError(f"{lease} is not the ID of a lease")
        return lease
    if not hasattr(lease, "id"):
        raise TypeError(f"pass a lease or its ID as an int, not {type(lease).__name__}")
    if lease.collection != collection:
        cause = f"the lease is in the collection {lease.collection!r}, not in {collection!r}"
        raise SecondCollectionError.of(cause, f"grant the lease with kv.collection({collection!r}).lease()")
    return lease.id


async def grant(transport: Transport, collection: str, ttl: float) -> tuple[int, int, float]:
    """Returns the ID and the TTL of a new lease, and when it was requested."""
    check_ttl(ttl)
    request = {"collection": collection, "ttl_seconds": math.ceil(ttl)}
    # It counts as a read, because a surplus lease has no keys and expires.
    granted, sent_at = await transport.timed_call(
        "collections/grant", request, Effect.READ, transport.timeout_s, is_urgent=True
    )
    return int(granted["lease"]), math.ceil(ttl), sent_at


class Lease:
    """A lease that is renewed until it is revoked, as at the end of a `with` block; see `Collection.lease`.

    Attributes:
        collection: The name of its collection.
        id: Its ID.
        ttl: Its time to live, rounded up to whole seconds.
    """

    collection: str
    id: int
    ttl: int

    def __init__(self, transport: Transport, collection: str, granted: tuple[int, int, float]) -> None:
        self.collection = collection
        self.id, self.ttl, sent_at = granted
        self._transport = transport
        self._request = {"collection": collection, "lease": self.id}
        self._expires_at = sent_at + self.ttl
        self._expiry_lock = threading.Lock()
        self._ended = Flag(transport.runtime)
        self._is_revoked = False
        self._use = SingleUse("lease")
        transport.dependents.add(self)

    @staticmethod
    async def _open(transport: Transport, collection: str, ttl: float) -> "Lease":
        async def create() -> Lease:
            return Lease(transport, collection, await grant(transport, collection, ttl))

        transport.check_open()
        lease = await transport.runtime.acquire(create(), Lease.close)
        transport.runtime.spawn(lease._keep_alive, "kvnode-lease")
        return lease

    @property
    def remaining(self) -> float:
        """The seconds for which the lease lasts at least, unless someone revokes it; 0 if it is lost."""
        if not self._use.is_this_process:
            # A forked child cannot know whether its parent still has it.
            return 0.0
        with self._expiry_lock:
            return 0.0 if self._ended.is_set() else max(self._expires_at - time.monotonic(), 0.0)

    @property
    def is_lost(self) -> bool:
        """Whether it has ended, or may have because it could not be renewed in time."""
        return self.remaining == 0

    async def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost. Returns false if `timeout` seconds pass first."""
        deadline = math.inf if timeout is None else time.monotonic() + timeout
        while (remaining_s := self.remaining) > 0:
            if (left_s := deadline - time.monotonic()) <= 0:
                return False
            await self._ended.wait(min(remaining_s, left_s))
        return True

    async def _keep_alive(self) -> None:
        attempt_s = min(self.ttl / 10, ATTEMPT_MAX_S)
        try:
            while not await self._ended.wait(self.remaining - self.ttl * (1 - 1 / RENEWALS_PER_TTL)):
                if (remaining_s := self.remaining) == 0:
                    log.warning("the lease %x could not be renewed in time", self.id)
                    return
                try:
                    _, sent_at = await self._transport.timed_call(
                        "collections/renew", self._request, Effect.READ, remaining_s, attempt_s, is_urgent=True
                    )
                except (NotFoundError, RuntimeError):
                    return
                except Error as error:
                    log.info("a renewal of the lease %x failed: %s: %s", self.id, error.code, error.cause)
                    await self._ended.wait(PAUSE_S)
                    continue
                with self._expiry_lock:
                    if time.monotonic() < self._expires_at:
                        self._expires_at = sent_at + self.ttl
        finally:
            self._ended.set()

    async def revoke(self) -> None:
        """Ends the lease, which deletes its keys. If this fails, the lease expires after its TTL."""
        await self._transport.runtime.finish(self._revoke())

    async def _revoke(self) -> None:
        if self._use.is_this_process:
            self._ended.set()
        if not self._is_revoked:
            with contextlib.suppress(NotFoundError):
                await self._transport.call("collections/revoke", self._request)
            self._is_revoked = True

    async def close(self) -> None:
        """Like `revoke`, but logs a failure instead of raising it, and does nothing in a forked child."""
        await self._close_after(None)

    async def _abandon(self) -> None:
        await self.close()

    async def _close_after(self, error: BaseException | None) -> None:
        if self._use.is_this_process:
            await self._transport.runtime.clean_up(self._revoke_or_log(), error)

    async def _revoke_or_log(self) -> None:
        try:
            await self._revoke()
        except Error as error:
            log.warning("the lease %x is left to expire: %s: %s", self.id, error.code, error.cause)
            self._is_revoked = True

    async def __aenter__(self) -> "Lease":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter(has_ended=self._is_revoked)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        await self._close_after(error)
