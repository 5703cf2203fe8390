"""The client, and its plain keys."""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from typing import Any, TypeVar

from . import _prefix, _retry
from ._changes import Change, ChangeFeed, share_of, start_of
from ._collection import Collection
from ._feed import Feed, PlainFeed
from ._history import HistoryRule, past_changes, rules_of
from ._holding import Guards
from ._keys import KeySpace
from ._listing import Entry, Listing, age_of, entry_of, names_of, read_ttl
from ._lock import Lock
from ._opening import Opening
from ._operation import Operation
from ._pages import Pages
from ._plain_transaction import PlainTransaction
from ._shortcut import Shortcut
from ._snapshot import Snapshot
from ._transport import Transport
from ._watch import ChangeWatch
from ._wire import Message, selection
from ._writes import write
from .errors import NotFoundError

T = TypeVar("T")
C = TypeVar("C", bound="Client")


class Client(KeySpace):
    """What both clients do, with the runtime of its transport."""

    def __init__(self, transport: Transport) -> None:
        super().__init__(transport, "")

    def collection(self, name: str) -> Collection:
        """Returns a collection. Its first write creates it."""
        return Collection(self._transport, name)

    def lock(self, name: str, *, ttl: float = 10, timeout: float | None = None, holder: str = "") -> Opening[Lock]:
        """Like `Collection.lock` in the collection "locks", where it excludes `kvnode lock NAME`."""
        return self.collection("locks").lock(name, ttl=ttl, timeout=timeout, holder=holder)

    async def get(self, key: str, default: Any = None) -> Any:
        # Unlike the call of `entry`, this one has a shortcut.
        try:
            found = await self._transport.call("kv/get", {"key": key}, shortcut=Shortcut.of_get("", key))
        except NotFoundError:
            return default
        return found.get("value")

    async def entry(self, key: str) -> Entry | None:
        try:
            return entry_of(key, await self._transport.call("kv/describe", {"key": key}))
        except NotFoundError:
            return None

    async def _read_stale(self, key: str, limit: Message) -> tuple[Entry | None, float | None]:
        request = {"key": key, "stale": limit}
        try:
            found = await self._transport.call("kv/get", request, shortcut=Shortcut("", {"get": request}))
        except NotFoundError as missing:
            return None, age_of(missing.facts if "stale" in missing.facts else None)
        return entry_of(key, found), age_of(found.get("stale"))

    async def _write(self, operation: Operation) -> Message:
        shortcut = operation._shortcut()
        ((kind, request),) = shortcut.operation.items()
        service = "collections" if kind == "put_for" else "kv"
        return await write(self._transport, f"{service}/{kind}", request, shortcut)

    async def _write_expiring(self, addition: Operation, ttl_ms: int) -> Message:
        request = {**addition._fields, "ttl_milliseconds": ttl_ms}
        return await write(self._transport, "kv/add_on_number_for", request)

    async def ttl(self, key: str) -> float | None:
        return await read_ttl(self._transport, "kv/describe", {"key": key})

    async def delete_prefix(self, prefix: str) -> int:
        request = {"prefix": prefix, "shows": "SHOWS_KEYS"}
        keys = Listing(self._transport, request, None, lambda page: names_of(page, False), _prefix.SORTED_KEYS_MAX)
        return await _prefix.delete_all(self._transport, keys)

    def snapshot(self, *, ttl: float = 60) -> Opening[Snapshot]:
        """Returns a view of all keys that has every write acknowledged so far, and does not change.

        It lasts for `ttl`, which is at most 600.
        """
        return Opening("snapshot", Snapshot._open(self._transport, ttl))

    def _feed(self, prefix: str, selected: Message, with_values: bool, position: str | None) -> Feed:
        return PlainFeed(self._transport, {"prefix": prefix, **selected}, with_values, position)

    async def keep_history(
        self, prefix: str, retention: float | None = None, *, max_bytes: int | None = None, collections: bool = False
    ) -> None:
        """Makes the ring keep every later change of the plain keys with a prefix, for `watch_changes` and `history`.

        It needs the administer permission. Calling it again changes only the limits that you pass.

        Args:
            retention: For how many seconds a change is kept; at first an hour.
            max_bytes: The limit on these changes at one node; at first 256 MiB. Beyond it, the oldest are discarded.
            collections: Whether the prefix selects collections by their names instead.
        """
        # A node would take 0 for a limit that is not given.
        if (retention is not None and not 0 < retention < math.inf) or (max_bytes is not None and max_bytes < 1):
            raise ValueError("retention and max_bytes must be positive")
        limits = {"retention_milliseconds": math.ceil((retention or 0) * 1000), "max_bytes": max_bytes or 0}
        rule = {"prefix": prefix, "collections": collections, **limits}
        await self._transport.call("documents/set_history_rule", {"rule": rule})

    async def remove_history_rule(self, prefix: str, *, collections: bool = False) -> bool:
        """Undoes `keep_history`, which discards its changes and ends their watches. Returns whether the rule existed."""
        rule = {"prefix": prefix, "collections": collections}
        return bool((await self._transport.call("documents/remove_history_rule", rule))["existed"])

    async def history_rules(self) -> list[HistoryRule]:
        """Returns the rules of `keep_history`, with their sizes and ages. It needs the administer permission."""
        return rules_of(await self._transport.call("documents/list_history_rules", {}))

    def history(self, key: str) -> AsyncIterator[Change]:
        """Returns the changes of a plain key that `keep_history` has kept, newest first."""
        return Pages(self._transport, "documents/plain_history", {"key": key}, past_changes)

    def watch_changes(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        collections: bool = False,
        with_values: bool = False,
        position: str | Sequence[str] | None = None,
        share: tuple[int, int] | None = None,
        limit: int = 1000,
        whole_transactions: bool = False,
    ) -> Opening[ChangeWatch]:
        """Returns every change of the plain keys with a prefix exactly once, in batches. It needs `keep_history`.

        The changes of one key are in order, and so are those of one collection. Others have no common order.
        The watch raises `HistoryGoneError` if the history no longer has its next change. It never skips one.

        Args:
            where: A write of a value that does not match is reported as a deletion.
            collections: Whether to follow all collections whose names have the prefix instead, also future ones.
            with_values: Whether to put the current values first. Without it or a position, the watch starts now.
            position: The `position` of a batch, after which it continues. To change the number of shares, stop all
                consumers, and give each new one the list of all their positions.
            share: (2, 8) follows only the second of eight parts of the keys or collections.
            limit: The most changes in a batch, up to 10,000. Only the revision or transaction that reaches it stays whole.
            whole_transactions: Whether to deliver whole transactions, in an order in which they could have run. Each
                batch then says whether a copy `is_consistent`, and the watch waits for an unavailable partition that it
                needs. It is not allowed with `collections` or `share`.
        """
        request = {"prefix": prefix, "collections": collections, "limit": limit, **selection(where, params)}
        # A node of release 0.9 refuses a field that it does not know.
        if whole_transactions:
            request["whole_transactions"] = True
        feed = ChangeFeed(self._transport, {**request, **share_of(share)}, start_of(with_values, position))
        return Opening("watch_changes", ChangeWatch._open(feed))

    async def transaction(
        self, body: Callable[[PlainTransaction], Awaitable[T]], *, timeout: float = 30, holding: Guards = None
    ) -> T:
        """Like `KeySpace.transaction`. With `tx.collection(name)`, it also reads and writes one collection."""
        return await _retry.run_function(self._transport, "", body, timeout, holding)

    async def close(self) -> None:
        """Ends its watches, mirrors and snapshots, revokes its leases and locks, and closes its connections."""
        await self._transport.runtime.finish(self._transport.close())

    async def __aenter__(self: C) -> C:  # noqa: PYI019 - typing.Self needs Python 3.11
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()
