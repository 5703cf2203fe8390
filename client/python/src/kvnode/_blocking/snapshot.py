"""A read-only view of the plain keys at one instant."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from .. import _snapshot
from .._listing import PAGE_KEYS, Entry, Page
from .keys import Matches
from .threads import iterate, run


class Snapshot:
    """The plain keys as they were at one instant, until the end of a `with` block; see `Client.snapshot`.

    Its reads raise `HistoryGoneError` once it has expired or was lost. Start again with a new one then.
    """

    def __init__(self, inner: _snapshot.Snapshot) -> None:
        self._inner = inner

    def entry(self, key: str) -> Entry | None:
        """Returns a key's value with its version, or None if the key did not exist."""
        return run(self._inner.entry(key))

    def get(self, key: str, default: Any = None) -> Any:
        """Returns a key's value, or `default` if the key did not exist."""
        return run(self._inner.get(key, default))

    def get_many(self, keys: Iterable[str], default: Any = None) -> list[Any]:
        """Returns the values of any number of keys in their order, with `default` for those that did not exist."""
        return run(self._inner.get_many(keys, default))

    def ls(self, prefix: str = "", *, after: str = "") -> Iterator[str]:
        """Like `KeySpace.ls`. Iterate before the snapshot is closed."""
        return iterate(self._inner.ls(prefix, after=after))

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
        return Matches(self._inner.find(prefix, where, params, limit=limit, after=after))

    def page(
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
        return run(
            self._inner.page(
                prefix, where, params, limit=limit, token=token, after=after, delimiter=delimiter, keys_only=keys_only
            )
        )

    def count(self, prefix: str = "", where: str | None = None, params: Mapping[str, object] | None = None) -> int:
        """Like `KeySpace.count`."""
        return run(self._inner.count(prefix, where, params))

    def close(self) -> None:
        """Frees the ring's memory for it. If that fails, it is left to expire. It does nothing in a forked child."""
        run(self._inner.close())

    def __enter__(self) -> "Snapshot":  # noqa: PYI034 - typing.Self needs Python 3.11
        run(self._inner.__aenter__())
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
