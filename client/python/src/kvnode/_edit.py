"""The operations of a transaction as one edit of a collection.

Invariant: the operations write each key once, so a condition sees the same state before the edit as in its own place.
"""

from collections.abc import Mapping, Sequence
from typing import Any

from ._lease import lease_id
from ._operation import Operation
from ._wire import KEY_NOT_FOUND, Message, Value
from .errors import ConflictError, Error, NotFoundError


class Edit:
    """`granted` has a lease for the TTL of each operation."""

    def __init__(self, collection: str, operations: Sequence[Operation], granted: Mapping[float, int]) -> None:
        self.has_writes = any(operation._is_write for operation in operations)
        self.then: list[Message] = []
        self.conditions: list[Message] = []
        # For each condition, the read that explains its failure.
        self.otherwise: list[Message] = []
        self._conditional: list[Operation] = []
        for operation in operations:
            lease = lease_id(collection, operation._lease) if operation._ttl is None else granted[operation._ttl]
            self.then.append(_without_condition(operation, lease))
            if (comparison := _comparison(operation)) is not None:
                self._conditional.append(operation)
                self.conditions.append(comparison)
                read = read_without_value(operation._key)
                # Only a node can compare a value without returning it.
                nested = {"edit": {"conditions": [comparison], "otherwise": [read]}}
                self.otherwise.append(nested if operation._kind == "test_and_set" else read)

    def failure(self, results: Sequence[Message]) -> Error | None:
        """Returns the error of the first condition that did not hold, given the results of `otherwise`."""
        for operation, result in zip(self._conditional, results, strict=False):
            key, required = operation._key, operation._version
            if "edit" in result:
                if not result["edit"]["succeeded"]:
                    actual = version_in(result["edit"]["results"][0]["range"])
                    return key_not_found(key) if actual is None else value_differs(key, actual)
                continue
            actual = version_in(result["range"])
            if required is None and actual is None:
                return key_not_found(key)
            if required is not None and required != (actual or 0):
                return version_differs(key, required, actual)
        return None


def _comparison(operation: Operation) -> Message | None:
    if operation._kind == "test_and_set":
        return {"span": {"key": operation._key}, "value": operation._fields["old"]}
    if operation._version is not None:
        return {"span": {"key": operation._key}, "changed": operation._version}
    return _exists(operation._key) if operation._kind == "set_ttl" else None


def _without_condition(operation: Operation, lease: int) -> Message:
    key, fields = operation._key, operation._fields
    match operation._kind:
        case "get":
            return {"range": {"span": {"key": key}}}
        case "delete":
            return {"delete": {"span": {"key": key}}}
        case "put" if operation._keeps_ttl:
            return put_keeping_lease(key, fields["value"])
        case "put":
            return {"put": {"key": key, "value": fields["value"], "lease": lease}}
        case "set_ttl":
            return {"put": {"key": key, "lease": lease}}
        case "test_and_set":
            return {"put": {"key": key, "value": fields["new"], "keeps_lease": True}}
        case "add_on_number":
            return {"update": {"key": key, "add": fields["by"]}}
        case "add_del_on_list":
            return {"update": {"key": key, "list": {"add": fields["add"], "remove": fields["remove"]}}}
        case _:
            return {"update": {name: field for name, field in fields.items() if name != "condition"}}


def result_of(result: Message) -> Any:
    """Returns what `commit` reports for an operation of an edit."""
    ((kind, fields),) = result.items()
    if kind == "range":
        return fields["items"][0]["value"] if fields["items"] else None
    return int(fields["count"]) > 0 if kind == "delete" else fields.get("sum")


def _exists(key: str) -> Message:
    return {"span": {"key": key}, "relation": "GREATER", "created": 0}


def put_keeping_lease(key: str, value: Value) -> Message:
    """Returns an operation of an edit. A put can keep the lease only of a key that exists."""
    put = {"key": key, "value": value}
    keeping = {"put": {**put, "keeps_lease": True}}
    return {"edit": {"conditions": [_exists(key)], "then": [keeping], "otherwise": [{"put": put}]}}


def read_without_value(key: str) -> Message:
    return {"range": {"span": {"key": key}, "shows": "SHOWS_KEYS"}}


def version_in(page: Message) -> int | None:
    """Returns the version in the result of reading one key, or None if the key does not exist."""
    return int(page["items"][0]["changed"]) if page["items"] else None


def version_differs(key: str, required: int, actual: int | None) -> ConflictError:
    """`required` is 0 if the key must not exist."""
    cause = "it does not exist" if actual is None else f"it has version {actual}"
    code, problem = ("KV-CON-002", "has a different version") if required else ("KV-CON-001", "already exists")
    facts = {"key": key, "version": str(actual or 0)}
    return ConflictError(code, f"key {key!r} {problem}", cause, "read the key again", facts)


def value_differs(key: str, version: int) -> ConflictError:
    message, facts = f"key {key!r} has a different value", {"key": key, "version": str(version)}
    return ConflictError("KV-CON-003", message, f"it has version {version}", "read the key again", facts)


def key_not_found(key: str) -> NotFoundError:
    cause, fix = "it was never written or has been deleted", "check the spelling, or write it first"
    return NotFoundError(KEY_NOT_FOUND, f"key {key!r} not found", cause, fix, {"key": key, "version": "0"})
