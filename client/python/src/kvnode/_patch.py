"""Patches as a node applies them, for a key of a collection that a transaction reads or writes again after a patch.

Source: RFC 7396, RFC 6902 and RFC 6901, with the limits of store/src/patch.rs.
"""

import copy
import re
from typing import Any

from ._wire import Value, dumps
from .errors import ConflictError, Error, RejectedError

OPERATIONS_MAX = 1000
# Each copy can double the document.
COPIED_BYTES_MAX = 256 << 10

POINTER = re.compile(r"(/([^/~]|~[01])*)*")
INDEX = re.compile(r"0|[1-9][0-9]{0,18}")
# The members that each operation needs besides "path".
MEMBERS = {"add": "value", "remove": "path", "replace": "value", "move": "from", "copy": "from", "test": "value"}


def merge(document: Any, patch: Any) -> Any:
    """Applies a JSON Merge Patch, and leaves its arguments unchanged."""
    if not isinstance(patch, dict):
        return patch
    merged = dict(document) if isinstance(document, dict) else {}
    for name, change in patch.items():
        if change is None:
            merged.pop(name, None)
        else:
            merged[name] = merge(merged.get(name), change)
    return dict(sorted(merged.items()))


class JsonPatch:
    """A JSON Patch for a key, whose form has been checked."""

    def __init__(self, key: str, operations: list[Any]) -> None:
        self._key = key
        self._operations = operations
        if len(operations) > OPERATIONS_MAX:
            raise self._too_large(f"a patch may have {OPERATIONS_MAX} operations")
        for index, operation in enumerate(operations):
            if problem := _problem(operation):
                cause = f"in the operation at index {index}, {problem}"
                raise RejectedError("KV-VAL-002", self._message, cause, "correct the patch; RFC 6902 has the format")

    @property
    def _message(self) -> str:
        return f"key {self._key!r} was not patched"

    def _too_large(self, cause: str) -> Error:
        return RejectedError("KV-VAL-004", self._message, cause, "send smaller patches, or put the whole document")

    def _misfit(self, code: str, index: int, problem: str, path: str) -> Error:
        cause = f'in the operation at index {index}, the document has {problem} at "{path}"'
        facts = {"key": self._key, "operation": str(index), "path": path}
        return ConflictError(code, self._message, cause, "read the document, and adapt the patch", facts)

    def apply(self, document: Any) -> Any:
        """Returns the patched document, and leaves its argument unchanged."""
        # With a parent, the whole document needs no case of its own.
        root, copied_bytes = {"": copy.deepcopy(document)}, 0
        for index, operation in enumerate(self._operations):
            verb, value = operation["op"], operation.get("value")
            try:
                if verb in ("move", "copy"):
                    pointer = operation["from"]
                    parent, place = _locate(root, pointer)
                    value = parent.pop(place) if verb == "move" else parent[place]
                if verb == "copy":
                    copied_bytes += len(dumps({"": Value(value)}))
                    if copied_bytes > COPIED_BYTES_MAX:
                        raise self._too_large(f"a patch may copy {COPIED_BYTES_MAX >> 10} KiB")
                pointer = operation["path"]
                parent, place = _locate(root, pointer)
                if verb == "test":
                    if not _is_equal(parent[place], value):
                        raise self._misfit("KV-CON-005", index, "another value", pointer)
                    continue
                if verb in ("remove", "replace"):
                    del parent[place]
                if verb != "remove":
                    _add(parent, place, copy.deepcopy(value))
            except LookupError:
                raise self._misfit("KV-CON-006", index, "nothing", pointer) from None
        return root[""]


def _problem(operation: Any) -> str | None:
    if not isinstance(operation, dict):
        return "a JSON Patch must be a list of objects"
    verb = operation.get("op")
    if not isinstance(verb, str) or verb not in MEMBERS:
        return '"op" must be add, remove, replace, move, copy or test'
    for member in (MEMBERS[verb], "path"):
        if member not in operation:
            return f'"{member}" is missing'
        if member != "value" and not (isinstance(operation[member], str) and POINTER.fullmatch(operation[member])):
            return f'"{member}" must be a JSON Pointer such as "/a/0", with ~0 for ~ and ~1 for / in names'
    if verb == "remove" and not operation["path"]:
        return "the whole document cannot be removed; delete its key instead"
    if verb == "move" and operation["path"].startswith(operation["from"] + "/"):
        return "a value cannot be moved into itself"
    return None


def _locate(root: dict[str, Any], pointer: str) -> tuple[Any, str | int]:
    """Returns a list or dict and a place in it, which may be empty. Raises LookupError if there is no such parent."""
    parent: Any = root
    place: str | int = ""
    for token in pointer.split("/")[1:]:
        parent = parent[place]
        if isinstance(parent, dict):
            place = token.replace("~1", "/").replace("~0", "~")
        elif isinstance(parent, list) and (token == "-" or INDEX.fullmatch(token)):
            place = len(parent) if token == "-" else int(token)
            if place > len(parent):
                raise LookupError(token)
        else:
            raise LookupError(token)
    return parent, place


def _add(parent: Any, place: str | int, value: Any) -> None:
    if isinstance(parent, list):
        parent.insert(int(place), value)
    else:
        parent[place] = value


def _is_equal(found: Any, expected: Any) -> bool:
    """As in Python, 1 equals 1.0. Unlike there, it differs from True."""
    if isinstance(found, list) and isinstance(expected, list):
        return len(found) == len(expected) and all(map(_is_equal, found, expected))
    if isinstance(found, dict) and isinstance(expected, dict):
        return found.keys() == expected.keys() and all(_is_equal(found[name], expected[name]) for name in found)
    return isinstance(found, bool) == isinstance(expected, bool) and bool(found == expected)
