"""The operations on keys, which are the same for single writes and transactions, and for both kinds of keys."""

import math
from collections.abc import Iterable, Mapping, Sequence

from ._lease import LeaseOrId, lease_id
from ._shortcut import Shortcut
from ._values import Value
from ._wire import Message, check_ttl

Patch = Mapping[str, object] | Sequence[Mapping[str, object]]


class Operation:
    """One operation for `KeySpace.commit`. Each works like the method of that name."""

    def __init__(
        self,
        kind: str,
        key: str,
        fields: Message,
        *,
        ttl: float | None = None,
        lease: LeaseOrId | None = None,
        keep_ttl: bool = False,
    ) -> None:
        if ttl is not None:
            check_ttl(ttl)
        if (ttl is not None) + (lease is not None) + keep_ttl > 1:
            raise ValueError("pass only one of ttl, lease and keep_ttl")
        self._kind = kind
        self._key = key
        self._fields = fields
        self._ttl = ttl
        self._lease = lease
        self._keeps_ttl = keep_ttl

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
        lease: LeaseOrId | None = None,
    ) -> "Operation":
        """Writes a key. Only a key of a collection can have a `lease`."""
        fields = {"key": key, "value": Value(value), **_condition(if_version, if_absent)}
        return Operation("put", key, fields, ttl=ttl, lease=lease, keep_ttl=keep_ttl)

    @staticmethod
    def set_ttl(key: str, ttl: float | None, *, if_version: int | None = None) -> "Operation":
        """Changes when a key expires, or makes it permanent."""
        expiry = {"none": True} if ttl is None else {"ttl_milliseconds": milliseconds(ttl)}
        return Operation("set_ttl", key, {"key": key, **expiry, **_condition(if_version)})

    @staticmethod
    def delete(key: str, *, if_version: int | None = None) -> "Operation":
        """Deletes a key."""
        return Operation("delete", key, {"key": key, **_condition(if_version)})

    @staticmethod
    def cas(key: str, old: object, new: object, *, keep_ttl: bool = False) -> "Operation":
        """Writes a key if it has the value `old`."""
        return Operation("test_and_set", key, {"key": key, "old": Value(old), "new": Value(new)}, keep_ttl=keep_ttl)

    @staticmethod
    def patch(key: str, patch: Patch, *, if_version: int | None = None, keep_ttl: bool = False) -> "Operation":
        """Changes a part of a document."""
        return Operation("patch", key, {"key": key, **_patch_field(patch), **_condition(if_version)}, keep_ttl=keep_ttl)

    @staticmethod
    def incr(key: str, by: float = 1, *, keep_ttl: bool = False) -> "Operation":
        """Adds to a number."""
        return Operation("add_on_number", key, {"key": key, "by": Value(by)}, keep_ttl=keep_ttl)

    @staticmethod
    def update_list(
        key: str, *, add: Iterable[object] = (), remove: Iterable[object] = (), keep_ttl: bool = False
    ) -> "Operation":
        """Prepends `add` to a list, and removes the first occurrence of each of `remove`."""
        return Operation("add_del_on_list", key, {"key": key, **_list_change(add, remove)}, keep_ttl=keep_ttl)

    @property
    def _is_write(self) -> bool:
        return self._kind != "get"

    @property
    def _overwrites(self) -> bool:
        return self._kind in ("put", "delete")

    @property
    def _adds(self) -> bool:
        return self._kind == "add_on_number"

    def _encode(self, collection: str = "") -> Message:
        """Returns it as an operation on a key of this collection, or with an empty name, on a plain key."""
        if collection:
            return {"item": {"operation": self._without_lease(), "lease": lease_id(collection, self._lease)}}
        if self._lease is not None:
            raise ValueError("a plain key cannot have a lease; pass a ttl, or put the key in the lease's collection")
        return self._without_lease()

    def _shortcut(self, collection: str = "") -> Shortcut:
        shortcut, fields = Shortcut(collection, self._encode(collection)), self._fields
        if self._kind == "put" and fields["value"].raw is not None:
            condition = fields.get("condition", {})
            parameters = {
                "if_version": condition.get("version"),
                "if_absent": "true" if "absent" in condition else None,
                "ttl_milliseconds": None if self._ttl is None else milliseconds(self._ttl),
                "keep_ttl": "true" if self._keeps_ttl else None,
                "lease": lease_id(collection, self._lease) or None,
            }
            shortcut.add_raw_put(self._key, fields["value"].raw, parameters)
        return shortcut

    def _without_lease(self) -> Message:
        if self._keeps_ttl:
            return {"keep_ttl": {self._kind: self._fields}}
        if self._kind == "put" and self._ttl is not None:
            return {"put_for": {"put": self._fields, "ttl_milliseconds": milliseconds(self._ttl)}}
        return {self._kind: self._fields}


def operation_list(operations: Iterable[Operation]) -> list[Operation]:
    listed = list(operations)
    if not all(isinstance(operation, Operation) for operation in listed):
        raise TypeError("pass a list of operations, such as [kvnode.Operation.incr(key)]")
    return listed


def milliseconds(ttl: float) -> int:
    check_ttl(ttl)
    return math.ceil(ttl * 1000)


def _condition(if_version: int | None, if_absent: bool = False) -> Message:
    """Returns the field `condition` of a write."""
    if if_version is None:
        return {"condition": {"absent": True}} if if_absent else {}
    if if_absent:
        raise ValueError("pass either if_version or if_absent")
    if if_version < 1:
        raise ValueError("a version is at least 1; use if_absent=True for a key that must not exist")
    return {"condition": {"version": if_version}}


def _patch_field(patch: Patch) -> Message:
    if not isinstance(patch, (Mapping, list, tuple)):
        raise TypeError(f"a patch is a dict or a list of operations, not {type(patch).__name__}")
    return {"merge_patch" if isinstance(patch, Mapping) else "json_patch": Value(patch)}


def _list_change(add: Iterable[object], remove: Iterable[object]) -> Message:
    if any(isinstance(elements, (str, bytes, Mapping)) for elements in (add, remove)):
        raise TypeError("add and remove take a list of elements, such as [element]")
    return {"add": list(map(Value, add)), "remove": list(map(Value, remove))}
