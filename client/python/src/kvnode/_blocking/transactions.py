"""The attempts of a transaction."""

import inspect
from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from .. import _collection_transaction, _plain_transaction, _transaction
from .._lease import LeaseOrId
from .._operation import Patch
from .threads import call_back, run

T = TypeVar("T")
Attempt = TypeVar("Attempt", bound="Transaction")


class Transaction:
    """One attempt of a transaction; see `KeySpace.transaction`. Its reads see its own writes."""

    def __init__(self, inner: _transaction.Transaction) -> None:
        self._inner = inner

    def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key does not exist."""
        return run(self._inner.get(key, default))

    def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Like `get` for each key, in their order. Up to 1000 keys take one call."""
        return run(self._inner.get_many(keys, default))

    def put(self, key: str, value: object, *, ttl: float | None = None, keep_ttl: bool = False) -> None:
        """Writes a key at the commit. It expires `ttl` after that, or with `keep_ttl` when it would have anyway."""
        self._inner.put(key, value, ttl=ttl, keep_ttl=keep_ttl)

    def delete(self, key: str) -> None:
        """Deletes a key at the commit."""
        self._inner.delete(key)

    def patch(self, key: str, patch: Patch) -> None:
        """Like `KeySpace.patch`, at the commit. The transaction raises its error."""
        self._inner.patch(key, patch)


class PlainTransaction(Transaction):
    """One attempt of `Client.transaction`.

    Its reads may be inconsistent with each other. Its result or exception is then dropped, and the function runs again.
    """

    _inner: _plain_transaction.PlainTransaction

    def collection(self, name: str) -> "CollectionTransaction":
        """Returns the part of this transaction that is in a collection. Both parts are committed, or neither.

        Raises:
            RejectedError: The transaction already uses another collection, or holds a lock or lease of another one.
        """
        return CollectionTransaction(self._inner.collection(name))


class CollectionTransaction(Transaction):
    """One attempt of `Collection.transaction`, or the collection's part of an attempt of `Client.transaction`."""

    _inner: _collection_transaction.CollectionTransaction

    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: float | None = None,
        lease: LeaseOrId | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Writes a key at the commit. It is deleted after `ttl` or when `lease` ends, which is a lease or its ID.

        Without either, the key becomes permanent, unless you pass `keep_ttl`.
        The transaction raises `NotFoundError` if the lease has ended before the commit.
        """
        self._inner.put(key, value, ttl=ttl, lease=lease, keep_ttl=keep_ttl)

    def ls(self, prefix: str = "", *, after: str = "", limit: int | None = None) -> list[str]:
        """Returns the keys with a prefix, in order. It starts behind the key `after`.

        The function runs again if another client adds, changes or deletes one of them before the commit. If the listing
        has ended at `limit`, later keys do not matter.
        """
        return run(self._inner.ls(prefix, after=after, limit=limit))

    def count(self, prefix: str = "") -> int:
        """Returns the number of keys with a prefix. The function runs again if that changes before the commit."""
        return run(self._inner.count(prefix))


async def call_body(body: Callable[[Attempt], T], transaction: Attempt) -> T:
    result = call_back(body, transaction)
    if inspect.iscoroutine(result) or inspect.isgenerator(result):
        result.close()
        raise TypeError("the body of a transaction must not be async or a generator; kvnode.aio takes an async one")
    return result
