"""A read-only view of the plain keys at one instant."""

import math
import os
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from ._keys import PAGE_KEYS, Entry, Matches, entry_of, list_keys
from ._single_use import SingleUse
from ._transport import Effect, Transport, log
from ._wire import Message, key_list, selection
from .errors import Error, RejectedError


class Snapshot:
    """The plain keys as they were at one instant, until the end of a `with` block; see `Client.snapshot`.

    Its reads raise `HistoryGoneError` once it has expired or was lost. Start again with a new one then.
    """

    def __init__(self, transport: Transport, ttl: float) -> None:
        if not 0 < ttl < math.inf:
            raise ValueError("ttl must be a positive number of seconds")
        try:
            # It counts as a read, because a surplus snapshot expires.
            opened = transport.call("snapshots/open", {"ttl_seconds": math.ceil(ttl)}, Effect.READ)
        except RejectedError as error:
            if error.code == "KV-REQ-004":
                message = "the node does not support snapshots"
                raise RejectedError("KV-REQ-003", message, "it is older than 0.6", "upgrade the ring") from error
            raise
        self._transport = transport
        self._id = opened["snapshot"]
        self._use = SingleUse("snapshot")
        self._pid = os.getpid()
        self._is_closed = False
        transport.dependents.add(self)

    def _request(self, **fields: object) -> Message:
        if self._is_closed:
            raise RuntimeError("the snapshot is closed")
        return {"snapshot": self._id, **fields}

    def _entries(self, keys: list[str]) -> dict[str, Entry]:
        found: dict[str, Entry] = {}
        for start in range(0, len(keys), PAGE_KEYS):
            unread = keys[start : start + PAGE_KEYS]
            while unread:
                page = self._transport.call("snapshots/get", self._request(keys=unread), Effect.READ)
                found.update((each["key"], entry_of(each["key"], each)) for each in page["documents"])
                unread = page["unread_keys"]
        return found

    def entry(self, key: str) -> Entry | None:
        """Returns a key's value with its version, or None if the key did not exist."""
        return self._entries([key]).get(key)

    def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key did not exist."""
        return self.get_many([key], default)[0]

    def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Returns the values of any number of keys in their order, with `default` for those that did not exist."""
        keys = key_list(keys)
        found = self._entries(keys)
        return [found[key].value if key in found else default for key in keys]

    def ls(self, prefix: str = "") -> Iterator[str]:
        """Like `KeySpace.ls`. Iterate before the snapshot is closed."""
        return list_keys(self._transport, "snapshots/list_keys", self._request(prefix=prefix))

    def find(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int | None = None,
    ) -> Matches:
        """Like `KeySpace.find`. Iterate before the snapshot is closed."""
        request = self._request(prefix=prefix, **selection(where, params))
        return Matches(self._transport, request, limit, "snapshots/find")

    def close(self) -> None:
        """Frees the ring's memory for it. If that fails, it is left to expire. It does nothing in a forked child."""
        if self._is_closed or os.getpid() != self._pid:
            return
        self._is_closed = True
        try:
            self._transport.call("snapshots/release", {"snapshot": self._id}, Effect.IDEMPOTENT)
        except Error as error:
            log.warning("a snapshot is left to expire: %s: %s", error.code, error.cause)

    def __enter__(self) -> "Snapshot":  # noqa: PYI034 - typing.Self needs Python 3.11
        self._use.enter(has_ended=self._is_closed)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
