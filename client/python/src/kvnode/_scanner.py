"""The ways to read many keys, which plain keys, collections and snapshots have in common."""

import abc
from collections.abc import Mapping

from ._listing import (
    PAGE_KEYS,
    Count,
    Listing,
    Matches,
    Page,
    Usage,
    count_keys,
    entries_of,
    measure_keys,
    names_of,
    read_page,
    stale_read,
)
from ._transport import Transport
from ._wire import Message, selection


def _options(
    after: str,
    before: str,
    reverse: bool,
    revision: int,
    stale: bool,
    max_age: float | None,
    partial: bool,
    order_by: str = "",
) -> Message:
    """Returns the fields that are set. An older node would refuse some of the others."""
    given = {"after": after, "before": before, "reverse": reverse, "revision": revision, "partial": partial}
    fields: Message = {name: value for name, value in (given | {"order_by": order_by}).items() if value}
    if stale or max_age is not None:
        fields["stale"] = stale_read(max_age)
    return fields


class Scanner(abc.ABC):
    """Lists, finds and counts keys. All options combine, or the error says why they cannot; `page` explains them."""

    _transport: Transport

    @abc.abstractmethod
    def _space(self) -> Message:
        """Returns the fields that name the collection and the snapshot."""

    def _select(self, prefix: str, where: str | None, params: Mapping[str, object] | None) -> Message:
        return {**self._space(), "prefix": prefix, **selection(where, params)}

    def ls(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int | None = None,
        delimiter: str = "",
        after: str = "",
        before: str = "",
        order_by: str = "",
        reverse: bool = False,
        revision: int = 0,
        stale: bool = False,
        max_age: float | None = None,
        partial: bool = False,
    ) -> Listing[str]:
        """Like `find`, but returns only the keys. With a `delimiter`, the folders are among them."""
        options = _options(after, before, reverse, revision, stale, max_age, partial, order_by)
        request = self._select(prefix, where, params) | options
        request |= {"shows": "SHOWS_KEYS", "delimiter": delimiter}
        return Listing(self._transport, request, limit, lambda page: names_of(page, reverse))

    def find(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int | None = None,
        after: str = "",
        before: str = "",
        order_by: str = "",
        reverse: bool = False,
        revision: int = 0,
        stale: bool = False,
        max_age: float | None = None,
        partial: bool = False,
    ) -> Matches:
        """Returns the entries with a prefix whose documents match an expression, in the order of their keys' bytes.

        Pass all text from users in `params`: `find("user/", "city == $city and age >= 30", {"city": city})`.
        Text needs double quotes. Any other word than `true`, `false` and `null`, such as `True`, is an error.
        A collection is read at one revision. Over plain keys, a key that matches throughout is returned, but the
        result shows one instant only in a snapshot. `page` explains the options.
        """
        options = _options(after, before, reverse, revision, stale, max_age, partial, order_by)
        request = self._select(prefix, where, params) | options
        return Matches(self._transport, request, limit, entries_of)

    async def page(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        limit: int = PAGE_KEYS,
        token: str | None = None,
        delimiter: str = "",
        keys_only: bool = False,
        after: str = "",
        before: str = "",
        order_by: str = "",
        reverse: bool = False,
        revision: int = 0,
        stale: bool = False,
        max_age: float | None = None,
        partial: bool = False,
    ) -> Page:
        """Returns one page of what `find` would return, in one call. A late page costs no more than the first.

        A page can have fewer entries than `limit` although more follow, so go on until its `next_token` is None.

        Args:
            limit: The most entries and folders that it has together, up to 10,000.
            token: The `next_token` of the previous page, from any client. Pass the other arguments again too.
            delimiter: A key that has it after the prefix is left out. Its folder is returned instead, once.
            keys_only: Whether to leave out the values.
            after: The listing starts behind this key or folder, which need not exist.
            before: The listing ends in front of this key or folder, which need not exist.
            order_by: A field by which to order the documents instead. An index must have it as its last field, and
                `where` must fix that index's earlier ones with `==`. It excludes `after`, `before` and `delimiter`.
            reverse: Whether to list in descending order. `after` is then the higher of the two keys.
            revision: The revision at which to read a collection; 0 is the latest.
            stale: Whether any reachable replica may answer, without a quorum.
            max_age: Like `stale`, with a limit in seconds on the age of the replicas.
            partial: Whether to leave out the partitions of plain keys that cannot be read, instead of raising
                `UnavailableError`. Check `missing_partitions` and `undecided_keys` of the result.

        Raises:
            HistoryGoneError: The collection no longer has the revision of the first page. Go on with `after`.
        """
        if limit < 1:
            raise ValueError("limit must be at least 1")
        options = _options(after, before, reverse, revision, stale, max_age, partial, order_by)
        request = self._select(prefix, where, params) | options
        request |= {"limit": limit, "page": token or "", "delimiter": delimiter}
        return await read_page(self._transport, request | {"shows": "SHOWS_KEYS" if keys_only else "SHOWS_ALL"})

    async def count(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        delimiter: str = "",
        after: str = "",
        before: str = "",
        reverse: bool = False,
        revision: int = 0,
        stale: bool = False,
        max_age: float | None = None,
        partial: bool = False,
    ) -> Count:
        """Returns how many keys and folders `ls` would return, without transferring them."""
        options = _options(after, before, reverse, revision, stale, max_age, partial)
        request = self._select(prefix, where, params) | options
        return await count_keys(self._transport, request | {"delimiter": delimiter})

    async def usage(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        delimiter: str = "",
        after: str = "",
        before: str = "",
        revision: int = 0,
        stale: bool = False,
        max_age: float | None = None,
        partial: bool = False,
    ) -> Usage:
        """Returns the number and the size of the keys with a prefix and, with a `delimiter`, of those in each folder.

        The nodes pass a folder in a few steps, except with `where` or in a snapshot.
        """
        options = _options(after, before, False, revision, stale, max_age, partial)
        request = self._select(prefix, where, params) | options
        return await measure_keys(self._transport, request | {"delimiter": delimiter})
