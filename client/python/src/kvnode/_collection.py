"""The keys of a collection."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

from . import _prefix, _retry
from ._collection_transaction import CollectionTransaction
from ._feed import CollectionFeed, Event, Feed, event_of
from ._holding import Guards
from ._keys import KeySpace
from ._lease import Lease, LeaseOrId, LeaseRef, lease_id
from ._listing import Entry, age_of, entry_of, read_ttl
from ._lock import Lock
from ._log import METHOD as EXECUTE
from ._opening import Opening
from ._operation import Operation
from ._pages import Pages, Parsed
from ._shortcut import Shortcut
from ._transport import Effect, Transport
from ._watch import Watch
from ._wire import Message, check_collection, error_of_operation, selection
from ._writes import write
from .errors import NotFoundError

T = TypeVar("T")


@dataclass(frozen=True)
class UndoChange:
    """What an undo does to one key. `reason` says why a key is skipped."""

    key: str
    action: Literal["restore", "delete", "skip"]
    reason: str = ""


@dataclass(frozen=True)
class Undo:
    """What an undo has changed, or would change.

    Attributes:
        revision: The last revision of the undo; 0 if it changed nothing.
        restored: The number of keys that get their earlier value back.
        deleted: The number of keys that are deleted, because the undone revision created them.
        skipped: The number of locks, sessions, keys of ended leases and changed keys, which are left as they are.
        changes: The first 1000 of all those keys.
    """

    revision: int
    restored: int
    deleted: int
    skipped: int
    changes: tuple[UndoChange, ...]


def _selected_revisions(revisions: int | Iterable[int], prefix: str) -> Message:
    if isinstance(revisions, range) and revisions.step == 1:
        bounds = [(revisions.start, revisions.stop - 1)] if revisions else []
    elif isinstance(revisions, Iterable) and not isinstance(revisions, str):
        bounds = [(each, each) for each in revisions]
    else:
        bounds = [(revisions, revisions)]
    if not bounds:
        raise ValueError("undo needs at least one revision")
    return {"ranges": [{"first": first, "last": last} for first, last in bounds], "prefix": prefix}


class Collection(KeySpace):
    """Keys with one order of changes, a history, leases and locks; see `Client.collection`."""

    def __init__(self, transport: Transport, name: str) -> None:
        check_collection(name)
        super().__init__(transport, name)

    @property
    def name(self) -> str:
        """The collection's name."""
        return self._collection

    async def get(self, key: str, default: Any = None) -> Any:
        request, shortcut = {"collection": self.name, "span": {"key": key}}, Shortcut.of_get(self.name, key)
        try:
            found = await self._transport.call("collections/range", request, shortcut=shortcut)
        except NotFoundError:
            return default
        items = found.get("items", [found])
        return items[0].get("value") if items else default

    async def entry(self, key: str) -> Entry | None:
        page = await self._transport.call("collections/range", {"collection": self.name, "span": {"key": key}})
        return entry_of(key, page["items"][0], "changed") if page["items"] else None

    async def _read_stale(self, key: str, limit: Message) -> tuple[Entry | None, float | None]:
        request = {"collection": self.name, "span": {"key": key}, "stale": limit}
        page = await self._transport.call("collections/range", request)
        return entry_of(key, page["items"][0], "changed") if page["items"] else None, age_of(page.get("stale"))

    async def _write(self, operation: Operation) -> Message:
        return await self._apply(operation._shortcut(self.name))

    async def _write_expiring(self, addition: Operation, ttl_ms: int) -> Message:
        item = {**addition._encode(self.name)["item"], "ttl_if_none_milliseconds": ttl_ms}
        return await self._apply(Shortcut(self.name, {"item": item}))

    async def _apply(self, shortcut: Shortcut) -> Message:
        request = {"collection": self.name, "operations": [shortcut.operation], "commit": True}
        done = await write(self._transport, EXECUTE, request, shortcut)
        if "results" not in done:
            return done
        (result,) = done["results"]
        if "error" in result:
            raise error_of_operation(result["error"])
        return dict(*result.values())

    async def _edit(self, operation: Message, shortcut: Shortcut | None = None) -> Message:
        """Unlike `_apply`, this takes a span."""
        edit = {"collection": self.name, "then": [operation]}
        return await write(self._transport, "collections/edit", edit, shortcut)

    async def put(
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
        put = Operation.put(
            key, value, ttl=ttl, if_version=if_version, if_absent=if_absent, keep_ttl=keep_ttl, lease=lease
        )
        if ttl is not None or if_version is not None or if_absent or keep_ttl:
            return await self._version_after(put)
        done = await self._edit({"put": {**put._fields, "lease": lease_id(self.name, lease)}}, put._shortcut(self.name))
        return int(done["revision"] if "revision" in done else done["version"])

    async def ttl(self, key: str) -> float | None:
        request = {"collection": self.name, "key": key}
        return await read_ttl(self._transport, "collections/describe_item", request)

    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        if if_version is not None:
            return await super().delete(key, if_version=if_version)
        done = await self._edit({"delete": {"span": {"key": key}}}, Operation.delete(key)._shortcut(self.name))
        return bool(done["existed"] if "existed" in done else _deleted(done))

    async def delete_prefix(self, prefix: str) -> int:
        """Deletes all keys with a prefix, and returns their number. Fewer than 200,000 take one revision."""
        return await _prefix.delete_items(prefix, self._delete_span, self.ls)

    async def _delete_span(self, span: Message) -> int:
        return _deleted(await self._edit({"delete": {"span": span}}))

    async def move_prefix(self, old: str, new: str) -> int:
        """Gives all keys with the prefix `old` the prefix `new`, in one revision, and returns their number.

        They keep their values and leases. If no key has the old prefix it returns 0, so you can repeat it.

        Raises:
            ConflictError: A key has the new prefix already.
            RejectedError: One prefix begins with the other, a key is a lock's, or the keys exceed 20,000 or 59 MiB.
        """
        request = {"collection": self.name, "from": old, "to": new}
        return int((await write(self._transport, "collections/move_prefix", request))["moved"])

    async def move_prefix_part(self, old: str, new: str) -> int:
        """Like `move_prefix`, for any number of keys. It moves only the first ones, so repeat it until it returns 0.

        Other keys may have the new prefix, but none is overwritten.
        """
        request = {"collection": self.name, "from": old, "to": new, "in_parts": True}
        return int((await write(self._transport, "collections/move_prefix", request))["moved"])

    async def set_key_quota(self, keys: int | None) -> None:
        """Limits the number of keys, or with None removes that limit. It needs the administer permission.

        A write that would exceed it changes nothing, and raises `UnavailableError` with KV-COL-008.
        """
        await self._set_quota({"no_key_quota": True} if keys is None else {"quota_keys": keys})

    async def set_byte_quota(self, size_bytes: int | None) -> None:
        """Like `set_key_quota`, for the size of the keys and leases. The write that crosses it is still applied."""
        await self._set_quota({"none": True} if size_bytes is None else {"quota_bytes": size_bytes})

    async def _set_quota(self, quota: Message) -> None:
        await self._transport.call("collections/set_quota", {"collection": self.name, **quota})

    def _feed(self, prefix: str, selected: Message, with_values: bool, position: str | None) -> Feed:
        request = {"collection": self.name, "span": {"prefix": prefix}, **selected}
        listing = {"collection": self.name, "prefix": prefix, **selected} if with_values else None
        return CollectionFeed(self._transport, request, listing=listing, position=position)

    def watch_from(
        self, revision: int, prefix: str = "", where: str | None = None, params: Mapping[str, object] | None = None
    ) -> Opening[Watch]:
        """Like `watch`, but starts with the changes of a revision that is still in the history."""
        request = {"collection": self.name, "span": {"prefix": prefix}, **selection(where, params)}
        return Opening("watch", Watch._open(CollectionFeed(self._transport, request, start=max(revision, 1))))

    async def transaction(
        self, body: Callable[[CollectionTransaction], Awaitable[T]], *, timeout: float = 30, holding: Guards = None
    ) -> T:
        """Like `KeySpace.transaction`, for up to 10,000 reads and 1000 writes. All reads see one revision."""
        return await _retry.run_function(self._transport, self.name, body, timeout, holding)

    def lease(self, ttl: float = 10) -> Opening[Lease]:
        """Grants a lease, and renews it in the background. Its keys are deleted `ttl` after this process has ended."""
        return Opening("lease", Lease._open(self._transport, self.name, ttl))

    def lease_by_id(self, id: int) -> LeaseRef:
        """Names a lease of this collection for `holding` or `put`. It makes no call, and does not renew the lease."""
        if not isinstance(id, int):
            raise TypeError(f"the ID of a lease is an int, not {type(id).__name__}")
        return LeaseRef(self.name, lease_id(self.name, id))

    def lock(self, name: str, *, ttl: float = 10, timeout: float | None = None, holder: str = "") -> Opening[Lock]:
        """Waits for a lock, in the order of arrival, and acquires it. It is not reentrant.

        The lock is lost if it cannot be renewed for `ttl`. `kvnode locks` shows `holder`.
        Its queue is all keys under NAME/, so store no data there.

        Raises:
            LockTimeoutError: Others held it until `timeout`. With 0, it does not wait for them.
        """
        return Opening("lock", Lock._open(self._transport, self.name, name, ttl, timeout, holder))

    def history(self, key: str) -> AsyncIterator[Event]:
        """Returns the versions and deletions of a key that are not yet compacted, newest first."""
        return Pages(self._transport, "documents/history", {"collection": self.name, "key": key}, _versions)

    async def undo(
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
        request = {"collection": self.name, "dry_run": dry_run, "skip_changed": skip_changed, "partial": partial}
        request.update(_selected_revisions(revision, prefix))
        if dry_run:
            done = await self._transport.call("documents/undo", request, Effect.READ)
        else:
            done = await write(self._transport, "documents/undo", request)
        changes = tuple(UndoChange(each["key"], each["action"].lower(), each["reason"]) for each in done["changes"])
        return Undo(int(done["revision"]), int(done["restored"]), int(done["deleted"]), int(done["skipped"]), changes)


def _deleted(edited: Message) -> int:
    return int(edited["results"][0]["delete"]["count"])


def _versions(page: Message) -> Parsed[Event]:
    events = [event_of(item, "changed") for item in page["versions"]]
    return events, {"before": events[-1].version} if page["is_more"] else None
