"""A read-only view of all keys at one instant."""

import abc
import math
from collections.abc import Callable, Iterable
from typing import Any

from ._listing import PAGE_KEYS, Entry, entry_of
from ._scanner import Scanner
from ._single_use import SingleUse
from ._transport import Transport, log
from ._wire import Message, check_ttl, key_list
from .errors import Error


class SnapshotKeys(Scanner):
    """The plain keys of a snapshot, or those of one collection in it. Iterate before the snapshot is closed."""

    @abc.abstractmethod
    async def _entries(self, keys: list[str]) -> dict[str, Entry]: ...

    async def entry(self, key: str) -> Entry | None:
        """Returns a key's value with its version, or None if the key did not exist."""
        return (await self._entries([key])).get(key)

    async def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key did not exist."""
        return (await self.get_many([key], default))[0]

    async def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Returns the values of any number of keys in their order, with `default` for those that did not exist."""
        keys = key_list(keys)
        found = await self._entries(keys)
        return [found[key].value if key in found else default for key in keys]


class _CollectionInSnapshot(SnapshotKeys):
    def __init__(self, transport: Transport, name: str, snapshot: Callable[[], Message]) -> None:
        self._transport = transport
        self._name = name
        self._snapshot = snapshot

    def _space(self) -> Message:
        return {**self._snapshot(), "collection": self._name}

    async def _entries(self, keys: list[str]) -> dict[str, Entry]:
        return {entry.key: entry for key in set(keys) for entry in (await self.page(key, before=key + "\0")).entries}


class Snapshot(SnapshotKeys):
    """All keys as they were at one instant, until the end of a `with` block; see `Client.snapshot`.

    Its reads raise `HistoryGoneError` once it has expired or was lost. Start again with a new one then.
    """

    def __init__(self, transport: Transport, snapshot_id: str) -> None:
        self._transport = transport
        self._id = snapshot_id
        self._use = SingleUse("snapshot")
        self._is_closed = False
        transport.dependents.add(self)

    @staticmethod
    async def _open(transport: Transport, ttl: float) -> "Snapshot":
        transport.check_open()
        return await transport.runtime.acquire(Snapshot._create(transport, ttl), Snapshot.close)

    @staticmethod
    async def _create(transport: Transport, ttl: float) -> "Snapshot":
        check_ttl(ttl)
        # It counts as a read, because a surplus snapshot expires.
        opened = await transport.call("snapshots/open", {"ttl_seconds": math.ceil(ttl)})
        return Snapshot(transport, opened["snapshot"])

    def _space(self) -> Message:
        if self._is_closed:
            raise RuntimeError("the snapshot is closed")
        return {"snapshot": self._id}

    async def _entries(self, keys: list[str]) -> dict[str, Entry]:
        found: dict[str, Entry] = {}
        for start in range(0, len(keys), PAGE_KEYS):
            unread = keys[start : start + PAGE_KEYS]
            while unread:
                page = await self._transport.call("snapshots/get", {**self._space(), "keys": unread})
                found.update((each["key"], entry_of(each["key"], each)) for each in page["documents"])
                unread = page["unread_keys"]
        return found

    def collection(self, name: str) -> SnapshotKeys:
        """Returns a collection as it was at the same instant. Its `get_many` takes a call for each key.

        The snapshot does not keep the collection's history from being compacted, which raises `HistoryGoneError`.
        """
        if not name:
            raise ValueError("the name of the collection is empty")
        return _CollectionInSnapshot(self._transport, name, self._space)

    async def close(self) -> None:
        """Frees the ring's memory for it. If that fails, it is left to expire. It does nothing in a forked child."""
        await self._transport.runtime.finish(self._release())

    async def _release(self) -> None:
        if self._is_closed or not self._use.is_this_process:
            return
        self._is_closed = True
        try:
            await self._transport.call("snapshots/release", {"snapshot": self._id})
        except Error as error:
            log.warning("a snapshot is left to expire: %s: %s", error.code, error.cause)

    async def __aenter__(self) -> "Snapshot":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter(has_ended=self._is_closed)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        await self._transport.runtime.clean_up(self._release(), error)
