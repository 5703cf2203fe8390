"""Combines several operations on one key of a collection, because an edit may write a key only once.

Invariant: the results, errors and final state are those that a node would give to the operations one after another.
"""

import copy
from collections import Counter
from collections.abc import Hashable
from typing import Any

from . import _patch
from ._edit import key_not_found, value_differs, version_differs
from ._operation import Operation
from ._wire import Message
from .errors import RejectedError


class Item:
    """A key, from the state that a transaction has read to the one that it will write."""

    def __init__(self, key: str, read: Message | None) -> None:
        self._key = key
        self._exists = read is not None
        self.value: Any = None if read is None else read["value"]
        self._version = 0 if read is None else int(read["changed"])
        # The last operation that has set or removed the key's lease.
        self._expiry: Operation | None = None

    def apply(self, operation: Operation) -> Any:
        """Returns the operation's result, or raises its error."""
        kind, fields = operation._kind, operation._fields
        if kind == "get":
            return copy.deepcopy(self.value)
        self._check_condition(operation)
        if kind == "delete":
            existed, self._exists, self.value, self._version, self._expiry = self._exists, False, None, 0, operation
            return existed
        if kind == "put":
            self.value = fields["value"].decode()
        elif kind == "test_and_set":
            self.value = self._swapped(fields["old"].decode(), fields["new"].decode())
        elif kind == "patch":
            self.value = self._patched(fields)
        elif kind == "add_on_number":
            self.value = self._sum(fields["by"].decode())
        elif kind == "add_del_on_list":
            self.value = self._edited_list(fields)
        elif not self._exists:
            raise key_not_found(self._key)
        if kind in ("put", "set_ttl") and not operation._keeps_ttl:
            self._expiry = operation
        self._exists = True
        return self.value if kind == "add_on_number" else None

    def as_write(self) -> Operation:
        """Returns one write with the effect of all operations so far."""
        if not self._exists:
            return Operation.delete(self._key)
        if self._expiry is None:
            return Operation.put(self._key, self.value, keep_ttl=True)
        return Operation.put(self._key, self.value, ttl=self._expiry._ttl, lease=self._expiry._lease)

    def _check_condition(self, operation: Operation) -> None:
        required = operation._version
        if required is not None and (self._exists if required == 0 else required != self._version):
            raise version_differs(self._key, required, self._version if self._exists else None)

    def _require(self, value: Any, is_suitable: bool, needed: str) -> None:
        if not is_suitable:
            message, cause = f"key {self._key!r} was not changed", f"it needs {needed}, not {type(value).__name__}"
            raise RejectedError("KV-VAL-003", message, cause, "put a value of that type first", {"key": self._key})

    def _swapped(self, old: Any, new: Any) -> Any:
        if not self._exists:
            raise key_not_found(self._key)
        # A collection compares text by its bytes.
        found, expected = (each.encode() if isinstance(each, str) else each for each in (self.value, old))
        if _identity(found) != _identity(expected):
            raise value_differs(self._key, self._version)
        return new

    def _patched(self, fields: Message) -> Any:
        patch = _patch.JsonPatch(self._key, fields["json_patch"].decode()) if "json_patch" in fields else None
        # Text usually holds JSON, which a merge patch would silently replace.
        self._require(self.value, not isinstance(self.value, (str, bytes)), "a document")
        if patch is None:
            return _patch.merge(self.value, fields["merge_patch"].decode())
        if not self._exists:
            raise key_not_found(self._key)
        return patch.apply(self.value)

    def _sum(self, by: Any) -> Any:
        for number in (self.value if self._exists else 0, by):
            self._require(number, is_number(number), "a number")
        if not self._exists:
            return by
        # Adding 0.0 leaves an integer as it is.
        return self.value + by if by else self.value

    def _edited_list(self, fields: Message) -> list[Any]:
        old = self.value if self._exists else []
        self._require(old, isinstance(old, list), "a list")
        to_remove, kept = Counter(_identity(element.decode()) for element in fields["remove"]), []
        for element in [*(added.decode() for added in fields["add"]), *old]:
            if to_remove[identity := _identity(element)] > 0:
                to_remove[identity] -= 1
            else:
                kept.append(element)
        return kept


def is_number(value: object) -> bool:
    return isinstance(value, (int, float)) and not isinstance(value, bool)


def _identity(value: Any) -> Hashable:
    """Is equal for the values that a node stores alike. So 1, 1.0 and True all differ, and so do 0.0 and -0.0."""
    if isinstance(value, list):
        return "list", tuple(map(_identity, value))
    if isinstance(value, dict):
        return "dict", frozenset((name, _identity(member)) for name, member in value.items())
    return type(value).__name__, value.hex() if isinstance(value, float) else value
