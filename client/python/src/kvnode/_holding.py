"""The locks and leases that must still be held when a transaction commits."""

from collections.abc import Sequence

from ._lease import Lease, LeaseRef, lease_id
from ._lock import Lock
from ._wire import Message, SecondCollectionError

Guard = Lock | Lease | LeaseRef | int
Guards = Guard | Sequence[Guard] | None


class Holding:
    """The argument `holding` of a transaction in a collection, or with an empty name, of one on plain keys.

    Attributes:
        collection: The collection of the transaction and of all its guards. It is empty if none has named one.
        locks: The key and the token of each lock.
        leases: The ID of each lease.
    """

    def __init__(self, guards: Guards, collection: str) -> None:
        self.collection = collection
        self.locks: list[tuple[str, int]] = []
        self.leases: list[int] = []
        for guard in listed_guards(guards):
            if isinstance(guard, Lock):
                self.collection = self.collection or guard.lease.collection
                self._check_lock(guard)
                self.locks.append((guard.key, guard.token))
            elif isinstance(guard, (Lease, LeaseRef)):
                self.collection = self.collection or guard.collection
                self.leases.append(lease_id(self.collection, guard))
            elif isinstance(guard, int):
                self.leases.append(lease_id(self.collection, guard))
            else:
                raise TypeError(f"holding takes a lock, a lease or a list of them, not {type(guard).__name__}")

    def _check_lock(self, lock: Lock) -> None:
        if lock.lease.collection != self.collection:
            cause = f"the lock is in the collection {lock.lease.collection!r}, not in {self.collection!r}"
            raise SecondCollectionError.of(cause, _how_to_lock(self.collection, lock.name))

    def __bool__(self) -> bool:
        return bool(self.locks or self.leases)

    def guards(self) -> list[Message]:
        """Returns the field `holding` of a commit."""
        locks: list[Message] = [{"lock": {"key": key, "token": token}} for key, token in self.locks]
        return [*locks, *({"lease": lease} for lease in self.leases)]

    def second_collection(self, first: str, second: str) -> SecondCollectionError:
        """Returns the error for a function that asks for another collection than that of its transaction."""
        if self.locks:
            name = self.locks[0][0].rpartition("/")[0]
            cause, fix = f"the lock is in the collection {first!r}, not in {second!r}", _how_to_lock(second, name)
        elif self.collection:
            cause = f"the lease is in the collection {first!r}, not in {second!r}"
            fix = f"grant the lease with kv.collection({second!r}).lease()"
        else:
            cause = f"it already uses the collection {first!r}, and now asks for {second!r}"
            fix = (
                f"keep those keys in tx.collection({first!r}) under a prefix, or in plain keys with tx.put(key, value)"
            )
        return SecondCollectionError.of(cause, fix)


def listed_guards(guards: object) -> Sequence[object]:
    if isinstance(guards, Sequence) and not isinstance(guards, (str, bytes)):
        return guards
    return () if guards is None else [guards]


def _how_to_lock(collection: str, name: str) -> str:
    return f"take the lock with kv.collection({collection!r}).lock({name!r}); kv.lock uses the collection 'locks'"
