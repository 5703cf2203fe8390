"""A read-only view of the plain keys at one instant."""

import math
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import Any

from ._listing import PAGE_KEYS, Entry, Matches, Page, count_keys, entry_of, listed_keys, read_page
from ._pages import Pages
from ._single_use import SingleUse
from ._transport import Effect, Transport, log
from ._wire import Message, check_ttl, key_list, selection
from .errors import Error


class Snapshot:
    """The plain keys as they were at one instant, until the end of a `with` block; see `Client.snapshot`.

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
        opened = await transport.call("snapshots/open", {"ttl_seconds": math.ceil(ttl)}, Effect.READ)
        return Snapshot(transport, opened["snapshot"])

    def _request(self, **fields: object) -> Message:
        if self._is_closed:
            raise RuntimeError("the snapshot is closed")
        return {"snapshot": self._id, **fields}

    async def _entries(self, keys: list[str]) -> dict[str, Entry]:
        found: dict[str, Entry] = {}
        for start in range(0, len(keys), PAGE_KEYS):
            unread = keys[start : start + PAGE_KEYS]
            while unread:
                page = await self._transport.call("snapshots/get", self._request(keys=unread), Effect.READ)
                found.update((each["key"], entry_of(each["key"], each)) for each in page["documents"])
                unread = page["unread_keys"]
        return found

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

    def ls(self, prefix: str = "", *, after: str = "") -> AsyncIterator[str]:
        """Like `KeySpace.ls`. Iterate before the snapshot is closed."""
        request = self._request(prefix=prefix, after=after) if after else self._request(prefix=prefix)
        return Pages(self._transport, "snapshots/list_keys", request, listed_keys)

    def find(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int | None = None,
        after: str = "",
    ) -> Matches:
        """Like `KeySpace.find`. Iterate before the snapshot is closed."""
        return Matches(self._transport, self._request(prefix=prefix, after=after, **selection(where, params)), limit)

    async def page(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int = PAGE_KEYS,
        token: str | None = None,
        after: str = "",
        delimiter: str = "",
        keys_only: bool = False,
    ) -> Page:
        """Like `KeySpace.page`."""
        request = self._request(prefix=prefix, after=after, delimiter=delimiter, **selection(where, params))
        return await read_page(self._transport, request, limit, token, keys_only)

    async def count(
        self, prefix: str = "", where: str | None = None, params: Mapping[str, object] | None = None
    ) -> int:
        """Like `KeySpace.count`."""
        return await count_keys(self._transport, self._request(prefix=prefix, **selection(where, params)))

    async def close(self) -> None:
        """Frees the ring's memory for it. If that fails, it is left to expire. It does nothing in a forked child."""
        await self._transport.runtime.finish(self._release())

    async def _release(self) -> None:
        if self._is_closed or not self._use.is_this_process:
            return
        self._is_closed = True
        try:
            await self._transport.call("snapshots/release", {"snapshot": self._id}, Effect.IDEMPOTENT)
        except Error as error:
            log.warning("a snapshot is left to expire: %s: %s", error.code, error.cause)

    async def __aenter__(self) -> "Snapshot":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter(has_ended=self._is_closed)
        return self

    async def __aexit__(self, kind: type[BaseException] | None, error: BaseException | None, _: object) -> None:
        await self._transport.runtime.clean_up(self._release(), error)
