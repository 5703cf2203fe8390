"""The keys of a collection."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TypeVar

from .. import _collection
from .._collection import Undo
from .._feed import Event
from .._lease import LeaseOrId, LeaseRef
from .keys import KeySpace
from .locks import Guards, Lease, Lock, inner_guards
from .threads import iterate, run, run_opening
from .transactions import CollectionTransaction, call_body
from .watches import Watch

T = TypeVar("T")


class Collection(KeySpace):
    """Keys with one order of changes, a history, leases and locks; see `Client.collection`."""

    _inner: _collection.Collection

    @property
    def name(self) -> str:
        """The collection's name."""
        return self._inner.name

    def put(
        self,
        key: str,
        value: object,
        *,
        ttl: float | None = None,
        if_version: int | None = None,
        if_absent: bool = False,
        keep_ttl: bool = False,
        lease: LeaseOrId | None = None,
    ) -> int:
        """Like `KeySpace.put`. The key is deleted when `lease` ends, which is a lease or its ID.

        A `ttl` is rounded up to whole seconds.
        """
        return run(
            self._inner.put(
                key, value, ttl=ttl, if_version=if_version, if_absent=if_absent, keep_ttl=keep_ttl, lease=lease
            )
        )

    def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys with a prefix, and returns their number. Fewer than 200,000 take one revision."""
        return run(self._inner.delete_prefix(prefix))

    def move_prefix(self, old: str, new: str) -> int:
        """Gives all keys with the prefix `old` the prefix `new`, in one revision, and returns their number.

        They keep their values and leases. If no key has the old prefix it returns 0, so you can repeat it.

        Raises:
            ConflictError: A key has the new prefix already.
            RejectedError: One prefix begins with the other, a key is a lock's, or the keys exceed 20,000 or 59 MiB.
        """
        return run(self._inner.move_prefix(old, new))

    def move_prefix_part(self, old: str, new: str) -> int:
        """Like `move_prefix`, for any number of keys. It moves only the first ones, so repeat it until it returns 0.

        Other keys may have the new prefix, but none is overwritten.
        """
        return run(self._inner.move_prefix_part(old, new))

    def set_key_quota(self, keys: int | None) -> None:
        """Limits the number of keys, or with None removes that limit. It needs the administer permission.

        A write that would exceed it changes nothing, and raises `UnavailableError` with KV-COL-008.
        """
        run(self._inner.set_key_quota(keys))

    def set_byte_quota(self, size_bytes: int | None) -> None:
        """Like `set_key_quota`, for the size of the keys and leases. The write that crosses it is still applied."""
        run(self._inner.set_byte_quota(size_bytes))

    def watch_from(
        self, revision: int, prefix: str = "", where: str | None = None, params: Mapping[str, object] | None = None
    ) -> Watch:
        """Like `watch`, but starts with the changes of a revision that is still in the history."""
        return Watch(run(self._inner.watch_from(revision, prefix, where, params)))

    def transaction(
        self, body: Callable[[CollectionTransaction], T], *, timeout: float = 30, holding: Guards = None
    ) -> T:
        """Like `KeySpace.transaction`, for up to 10,000 reads and 1000 writes. All reads see one revision."""
        return run(
            self._inner.transaction(
                lambda tx: call_body(body, CollectionTransaction(tx)), timeout=timeout, holding=inner_guards(holding)
            )
        )

    def lease(self, ttl: float = 10) -> Lease:
        """Grants a lease, and renews it in the background. Its keys are deleted `ttl` after this process has ended."""
        return run_opening(Lease, self._inner.lease(ttl))

    def lease_by_id(self, id: int) -> LeaseRef:
        """Names a lease of this collection for `holding` or `put`. It makes no call, and does not renew the lease."""
        return self._inner.lease_by_id(id)

    def lock(self, name: str, *, ttl: float = 10, timeout: float | None = None, holder: str = "") -> Lock:
        """Waits for a lock, in the order of arrival, and acquires it. It is not reentrant.

        The lock is lost if it cannot be renewed for `ttl`. `kvnode locks` shows `holder`.
        Its queue is all keys under NAME/, so store no data there.

        Raises:
            LockTimeoutError: Others held it until `timeout`. With 0, it does not wait for them.
        """
        return run_opening(Lock, self._inner.lock(name, ttl=ttl, timeout=timeout, holder=holder))

    def history(self, key: str) -> Iterator[Event]:
        """Returns the versions and deletions of a key that are not yet compacted, newest first."""
        return iterate(self._inner.history(key))

    def undo(
        self,
        revision: int | Iterable[int],
        *,
        prefix: str = "",
        dry_run: bool = False,
        skip_changed: bool = False,
        partial: bool = False,
    ) -> Undo:
        """Puts back what a revision replaced, in one new revision unless that would exceed the size of an edit.

        A list or a `range` of revisions is undone as one change. With `prefix`, only those keys are undone.
        With `skip_changed`, the keys that have changed since are left as they are, and the others are undone.
        A revision whose transaction also wrote plain keys is undone only with `partial`, and those keys stay as they are.

        Raises:
            ConflictError: Some of its keys have changed since.
            HistoryGoneError: The earlier values are compacted.
        """
        return run(
            self._inner.undo(revision, prefix=prefix, dry_run=dry_run, skip_changed=skip_changed, partial=partial)
        )
