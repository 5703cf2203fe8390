"""Leases and locks."""

from collections.abc import Sequence
from typing import Any

from .. import _holding, _lease, _lock
from .threads import abandons_if_interrupted, run


class Lease:
    """A lease that is renewed until it is revoked, as at the end of a `with` block; see `Collection.lease`.

    Attributes:
        collection: The name of its collection.
        id: Its ID.
        ttl: Its time to live, rounded up to whole seconds.
    """

    def __init__(self, inner: _lease.Lease) -> None:
        self._inner = inner
        self.collection, self.id, self.ttl = inner.collection, inner.id, inner.ttl

    @property
    def remaining(self) -> float:
        """The seconds for which the lease lasts at least, unless someone revokes it; 0 if it is lost."""
        return self._inner.remaining

    @property
    def is_lost(self) -> bool:
        """Whether it has ended, or may have because it could not be renewed in time."""
        return self._inner.is_lost

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost. Returns false if `timeout` seconds pass first."""
        return run(self._inner.wait_lost(timeout))

    @abandons_if_interrupted
    def revoke(self) -> None:
        """Ends the lease, which deletes its keys. If this fails, the lease expires after its TTL."""
        run(self._inner.revoke())

    @abandons_if_interrupted
    def close(self) -> None:
        """Like `revoke`, but logs a failure instead of raising it, and does nothing in a forked child."""
        run(self._inner.close())

    @abandons_if_interrupted
    def __enter__(self) -> "Lease":  # noqa: PYI034 - typing.Self needs Python 3.11
        run(self._inner.__aenter__())
        return self

    @abandons_if_interrupted
    def __exit__(self, *_: object) -> None:
        self.close()

    def _abandon(self) -> None:
        run(self._inner.close())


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

    def __init__(self, inner: _lock.Lock) -> None:
        self._inner = inner
        self.lease = Lease(inner.lease)
        self.name, self.key, self.token = inner.name, inner.key, inner.token

    @property
    def is_lost(self) -> bool:
        """Whether it is no longer held, or may not be."""
        return self._inner.is_lost

    def wait_lost(self, timeout: float | None = None) -> bool:
        """Waits until it is lost. Returns false if `timeout` seconds pass first."""
        return run(self._inner.wait_lost(timeout))

    @abandons_if_interrupted
    def release(self) -> None:
        """Releases the lock. If this fails, it is released after its TTL."""
        run(self._inner.release())

    @abandons_if_interrupted
    def __enter__(self) -> "Lock":  # noqa: PYI034 - typing.Self needs Python 3.11
        run(self._inner.__aenter__())
        return self

    @abandons_if_interrupted
    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        run(self._inner.__aexit__(kind, None, None))

    def _abandon(self) -> None:
        self.lease._abandon()


Guard = Lock | Lease | _lease.LeaseRef | int
Guards = Guard | Sequence[Guard] | None


def inner_guards(guards: Guards) -> list[Any]:
    """Converts the argument `holding` for the shared code, which also checks it."""
    return [each._inner if isinstance(each, (Lock, Lease)) else each for each in _holding.listed_guards(guards)]
