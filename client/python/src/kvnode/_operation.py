"""The operations of a transaction on plain keys."""

import math
from collections.abc import Iterable

from ._keys import Patch, check_condition, list_change, patch_field
from ._wire import Message, Value, check_keep_ttl, check_ttl


class Operation:
    """One operation for `Client.commit`. Each works like the client's method of that name."""

    def __init__(self, kind: str, key: str, fields: Message) -> None:
        self._kind = kind
        self._key = key
        self._fields = fields

    @staticmethod
    def get(key: str) -> "Operation":
        """Reads a key. Its result is None if the key does not exist."""
        return Operation("get", key, {"key": key})

    @staticmethod
    def put(
        key: str,
        value: object,
        *,
        ttl: float | None = None,
        if_version: int | None = None,
        if_absent: bool = False,
        keep_ttl: bool = False,
    ) -> "Operation":
        """Writes a key."""
        check_keep_ttl(keep_ttl, ttl)
        put = {"key": key, "value": Value(value), **condition(if_version, if_absent)}
        return _write("put", put, keep_ttl) if ttl is None else Operation("put_for", key, with_ttl(put, ttl))

    @staticmethod
    def set_ttl(key: str, ttl: float | None, *, if_version: int | None = None) -> "Operation":
        """Changes when a key expires, or makes it permanent."""
        return Operation("set_ttl", key, new_ttl(key, ttl, if_version))

    @staticmethod
    def delete(key: str, *, if_version: int | None = None) -> "Operation":
        """Deletes a key."""
        return Operation("delete", key, {"key": key, **condition(if_version)})

    @staticmethod
    def cas(key: str, old: object, new: object, *, keep_ttl: bool = False) -> "Operation":
        """Writes a key if it has the value `old`."""
        return _write("test_and_set", {"key": key, "old": Value(old), "new": Value(new)}, keep_ttl)

    @staticmethod
    def patch(key: str, patch: Patch, *, if_version: int | None = None, keep_ttl: bool = False) -> "Operation":
        """Changes a part of a document."""
        return _write("patch", {"key": key, **patch_field(patch), **condition(if_version)}, keep_ttl)

    @staticmethod
    def incr(key: str, by: float = 1, *, keep_ttl: bool = False) -> "Operation":
        """Adds to a number."""
        return _write("add_on_number", {"key": key, "by": Value(by)}, keep_ttl)

    @staticmethod
    def update_list(
        key: str, *, add: Iterable[object] = (), remove: Iterable[object] = (), keep_ttl: bool = False
    ) -> "Operation":
        """Prepends `add` to a list, and removes the first occurrence of each of `remove`."""
        return _write("add_del_on_list", {"key": key, **list_change(add, remove)}, keep_ttl)


def _write(kind: str, fields: Message, keep_ttl: bool) -> Operation:
    return Operation("keep_ttl", fields["key"], {kind: fields}) if keep_ttl else Operation(kind, fields["key"], fields)


def new_ttl(key: str, ttl: float | None, if_version: int | None) -> Message:
    """Returns the request that changes a plain key's TTL."""
    if ttl is None:
        return {"key": key, "none": True, **condition(if_version)}
    check_ttl(ttl)
    return {"key": key, "ttl_milliseconds": math.ceil(ttl * 1000), **condition(if_version)}


def condition(if_version: int | None, if_absent: bool = False) -> Message:
    """Returns the field `condition` of a write."""
    check_condition(if_version, if_absent)
    if if_absent:
        return {"condition": {"absent": True}}
    return {} if if_version is None else {"condition": {"version": if_version}}


def with_ttl(put: Message, ttl: float) -> Message:
    """Returns the request for a put that expires."""
    check_ttl(ttl)
    return {"put": put, "ttl_milliseconds": math.ceil(ttl * 1000)}
