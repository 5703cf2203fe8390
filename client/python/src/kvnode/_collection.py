"""The keys of a collection."""

import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Literal, TypeVar

from . import _prefix, _retry
from ._collection_transaction import CollectionTransaction
from ._edit import key_not_found, put_keeping_lease, read_without_value, value_differs, version_differs, version_in
from ._feed import CollectionFeed, Event, Feed, event_of
from ._holding import Guards
from ._item import is_number
from ._keys import KeySpace, age_of
from ._lease import Lease, LeaseOrId, LeaseRef, check_expiry, grant_for_keys, lease_id, revoke, revoke_unused
from ._listing import PAGE_KEYS, Entry, entry_of, found_keys, ttl_of
from ._lock import Lock
from ._opening import Opening
from ._operation import check_condition, condition
from ._pages import Pages, Parsed
from ._transport import Effect, Transport
from ._watch import Watch
from ._wire import Message, Value, check_collection, check_ttl, selection
from .errors import ConflictError, NotAppliedError, NotFoundError, RejectedError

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
    """The asynchronous form of `kvnode.Collection`."""

    def __init__(self, transport: Transport, name: str) -> None:
        check_collection(name)
        super().__init__(transport, name)

    @property
    def name(self) -> str:
        """The collection's name."""
        return self._collection

    async def entry(self, key: str) -> Entry | None:
        page = await self._transport.call(
            "collections/range", {"collection": self.name, "span": {"key": key}}, Effect.READ
        )
        return entry_of(key, page["items"][0], "changed") if page["items"] else None

    async def _read_stale(self, key: str, limit: Message) -> tuple[Entry | None, float | None]:
        request = {"collection": self.name, "span": {"key": key}, "stale": limit}
        page = await self._transport.call("collections/range", request, Effect.READ)
        return entry_of(key, page["items"][0], "changed") if page["items"] else None, age_of(page.get("stale"))

    async def _edit(self, operation: Message, key: str = "", version: int | None = None) -> tuple[Message, int]:
        """Runs an operation if the key has that version, or is absent for 0. Returns its result and revision."""
        edit: Message = {"collection": self.name, "then": [operation]}
        if version is not None:
            edit["conditions"] = [{"span": {"key": key}, "changed": version}]
            edit["otherwise"] = [read_without_value(key)]
        response = await self._transport.call("collections/edit", edit, Effect.WRITE)
        (result,) = response["results"][0].values()
        if response["succeeded"]:
            return result, int(response["revision"])
        raise version_differs(key, version or 0, version_in(result))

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
        """Like `KeySpace.put`. The key is deleted when `lease` ends. A `ttl` is rounded up to whole seconds."""
        check_condition(if_version, if_absent)
        put: Message = {"key": key, "value": Value(value)}
        check_expiry(ttl, lease, keep_ttl)
        if lease is not None:
            put["lease"] = lease_id(self.name, lease)
        version = 0 if if_absent else if_version
        if ttl is None:
            operation = put_keeping_lease(key, put["value"]) if keep_ttl else {"put": put}
            return (await self._edit(operation, key, version))[1]
        return await self._put_for(put, version, ttl)

    async def ttl(self, key: str) -> float | None:
        request = {"collection": self.name, "key": key}
        return ttl_of(await self._transport.call("collections/describe_item", request, Effect.READ))

    async def set_ttl(self, key: str, ttl: float | None, *, if_version: int | None = None) -> int:
        if ttl is not None:
            check_ttl(ttl)
        expiry = {"none": True} if ttl is None else {"ttl_seconds": math.ceil(ttl)}
        request = {"collection": self.name, "key": key, **expiry, **condition(if_version)}
        return int((await self._transport.call("collections/set_item_ttl", request, Effect.WRITE))["version"])

    async def _put_for(self, put: Message, version: int | None, ttl: float) -> int:
        """Writes a key with a lease of its own."""
        transport = self._transport
        lease = await transport.runtime.acquire(
            grant_for_keys(transport, self.name, ttl), lambda granted: revoke(transport, self.name, granted)
        )

        async def write() -> int:
            try:
                return (await self._edit({"put": {**put, "lease": lease}}, put["key"], version))[1]
            except NotAppliedError:
                await revoke_unused(transport, self.name, lease)
                raise

        # A cancelled write must end by itself, because revoking its lease could delete the key.
        return await transport.runtime.finish(write())

    async def delete(self, key: str, *, if_version: int | None = None) -> bool:
        check_condition(if_version, False)
        return int((await self._edit({"delete": {"span": {"key": key}}}, key, if_version))[0]["count"]) > 0

    async def delete_prefix(self, prefix: str) -> int:
        """Like `kvnode.Collection.delete_prefix`."""
        return await _prefix.delete_items(prefix, self._delete_span, self.ls)

    async def _delete_span(self, span: Message) -> int:
        return int((await self._edit({"delete": {"span": span}}))[0]["count"])

    async def move_prefix(self, old: str, new: str) -> int:
        """Like `kvnode.Collection.move_prefix`."""
        request = {"collection": self.name, "from": old, "to": new}
        return int((await self._transport.call("collections/move_prefix", request, Effect.WRITE))["moved"])

    async def set_key_quota(self, keys: int | None) -> None:
        """Like `kvnode.Collection.set_key_quota`."""
        await self._set_quota({"no_key_quota": True} if keys is None else {"quota_keys": keys})

    async def set_byte_quota(self, size_bytes: int | None) -> None:
        """Like `kvnode.Collection.set_byte_quota`."""
        await self._set_quota({"none": True} if size_bytes is None else {"quota_bytes": size_bytes})

    async def _set_quota(self, quota: Message) -> None:
        await self._transport.call("collections/set_quota", {"collection": self.name, **quota}, Effect.IDEMPOTENT)

    async def cas(self, key: str, old: object, new: object, *, keep_ttl: bool = False) -> int:
        edit = {
            "collection": self.name,
            "conditions": [{"span": {"key": key}, "value": Value(old)}],
            "then": [{"put": {"key": key, "value": Value(new), "keeps_lease": True}}],
            "otherwise": [read_without_value(key)],
        }
        response = await self._transport.call("collections/edit", edit, Effect.WRITE)
        if response["succeeded"]:
            return int(response["revision"])
        version = version_in(response["results"][0]["range"])
        raise key_not_found(key) if version is None else value_differs(key, version)

    async def _patch(self, key: str, patch: Message, if_version: int | None, keep_ttl: bool) -> int:
        check_condition(if_version, False)
        return int((await self._edit({"update": {"key": key, **patch}}, key, if_version))[0]["changed"])

    async def incr(self, key: str, by: float = 1, *, ttl: float | None = None, keep_ttl: bool = False) -> Any:
        add = {"update": {"key": key, "add": Value(by)}}
        if ttl is None:
            return (await self._edit(add))[0]["sum"]
        check_ttl(ttl)
        deadline = time.monotonic() + self._transport.timeout_s
        while True:
            try:
                return await self._incr_for(key, by, add, ttl)
            except (ConflictError, NotFoundError):
                # Another client has started the counter, or the new lease has ended before the write arrived.
                if time.monotonic() >= deadline:
                    raise

    async def _incr_for(self, key: str, by: float, add: Message, ttl: float) -> Any:
        """An update cannot attach a lease, so a counter without one is read, and replaced if it has not changed."""
        edit = {
            "collection": self.name,
            "conditions": [{"span": {"key": key}, "relation": "NOT_EQUAL", "lease": 0}],
            "then": [add],
            "otherwise": [{"range": {"span": {"key": key}}}],
        }
        response = await self._transport.call("collections/edit", edit, Effect.WRITE)
        (result,) = response["results"][0].values()
        if response["succeeded"]:
            return result["sum"]
        old = entry_of(key, result["items"][0], "changed") if result["items"] else Entry(key, 0, 0)
        if not (is_number(old.value) and is_number(by)) or (by == 0 and old.version):
            # The node reports the error, or changes nothing.
            return (await self._edit(add, key, old.version))[0]["sum"]
        await self._put_for({"key": key, "value": Value(old.value + by)}, old.version, ttl)
        return old.value + by

    async def _update_list(self, key: str, change: Message, keep_ttl: bool) -> int:
        return int((await self._edit({"update": {"key": key, "list": change}}))[0]["changed"])

    def _all_keys(self, prefix: str, reverse: bool) -> AsyncIterator[str]:
        if reverse:
            backward = {"collection": self.name, "span": {"prefix": prefix}, "shows": "SHOWS_KEYS", "reverse": True}
            return Pages(self._transport, "collections/range", {**backward, "limit": PAGE_KEYS}, _RangeKeys().parse)
        # Range pages by the last key, which it cannot return exactly if an etcd client wrote one that is not UTF-8.
        request = {"collection": self.name, "prefix": prefix, "keys_only": True, "limit": PAGE_KEYS}
        return Pages(self._transport, "documents/find", request, found_keys)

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
        """Like `kvnode.Collection.transaction`."""
        return await _retry.run_function(self._transport, self.name, body, timeout, holding)

    def lease(self, ttl: float = 10) -> Opening[Lease]:
        """Grants a lease, and renews it in the background. Its keys are deleted `ttl` after this process has ended."""
        return Opening("lease", Lease._open(self._transport, self.name, ttl))

    def lease_by_id(self, id: int) -> LeaseRef:
        """Like `kvnode.Collection.lease_by_id`."""
        if not isinstance(id, int):
            raise TypeError(f"the ID of a lease is an int, not {type(id).__name__}")
        return LeaseRef(self.name, lease_id(self.name, id))

    def lock(self, name: str, *, ttl: float = 10, timeout: float | None = None, holder: str = "") -> Opening[Lock]:
        """Like `kvnode.Collection.lock`."""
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
        """Like `kvnode.Collection.undo`."""
        request = {"collection": self.name, "dry_run": dry_run, "skip_changed": skip_changed}
        request.update(_selected_revisions(revision, prefix))
        if partial:
            # Nodes before 0.9 refuse the field.
            request["partial"] = True
        done = await self._transport.call("documents/undo", request, Effect.READ if dry_run else Effect.WRITE)
        changes = tuple(UndoChange(each["key"], each["action"].lower(), each["reason"]) for each in done["changes"])
        return Undo(int(done["revision"]), int(done["restored"]), int(done["deleted"]), int(done["skipped"]), changes)


class _RangeKeys:
    """Reads all pages of a range at the revision of the first."""

    def __init__(self) -> None:
        self._revision = 0

    def parse(self, page: Message) -> Parsed[str]:
        self._revision = self._revision or int(page["revision"])
        keys = [item["key"] for item in page["items"]]
        if not page["is_more"]:
            return keys, None
        # The next page cannot start after a key that is not UTF-8, because a node returns that with replacements.
        while keys and "\ufffd" in keys[-1]:
            keys.pop()
        if not keys:
            cause, fix = "a whole page has only keys that are not UTF-8", "list them without reverse"
            raise RejectedError("KV-REQ-001", "the listing cannot continue", cause, fix)
        return keys, {"after": keys[-1], "revision": self._revision}


def _versions(page: Message) -> Parsed[Event]:
    events = [event_of(item, "changed") for item in page["versions"]]
    return events, {"before": events[-1].version} if page["is_more"] else None
