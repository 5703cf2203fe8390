"""The JSON form of `kvnode.v1`: messages and errors.

Invariant: a request has no null outside its values. A node would take it for an omitted field, such as the empty key.
"""

import math
import re
from collections.abc import Iterable, Mapping
from json.encoder import encode_basestring as quoted
from typing import Any

from . import _advice, errors
from ._values import Value, parse

Message = dict[str, Any]

# A node of 0.9 has no code for a field that only this release knows, so its text has to tell.
UNKNOWN_FIELD = re.compile(r"unknown field; [\w.]+ has ")

NO_QUORUM = "KV-OP-001"
MALFORMED = "KV-REQ-001"
PATH_UNKNOWN = "KV-REQ-004"
CALL_UNKNOWN = "KV-BAK-013"
NO_MEMORY_FOR_REQUEST = "KV-REQ-007"
UNAUTHENTICATED = "KV-ACC-002"
PERMISSION_DENIED = "KV-ACC-003"
KEY_NOT_FOUND = "KV-KEY-001"
TRANSACTION_CONFLICT = "KV-TX-001"
COMMIT_UNKNOWN = "KV-TX-005"
# The value is no number, or the sum is not finite.
ADDITION_FAILED = ("KV-VAL-003", "KV-VAL-005")
# The errors after which another attempt may succeed soon.
TRANSIENT = (NO_QUORUM, "KV-OP-003", "KV-NODE-001", "KV-NODE-002", "KV-REQ-005", "KV-CON-004")

# Errors inside a stream or a transaction have no HTTP status, so the code decides. The first matching prefix counts.
CLASSES: tuple[tuple[type[errors.NotAppliedError], tuple[str, ...]], ...] = (
    (errors.NotFoundError, (KEY_NOT_FOUND, "KV-COL-003", "KV-COL-009", "KV-COL-011")),
    (errors.ConflictError, ("KV-CON-", TRANSACTION_CONFLICT)),
    (errors.UnavailableError, ("KV-OP-", "KV-NODE-001", "KV-NODE-002", "KV-REQ-005", "KV-REQ-007", "KV-COL-008")),
    (errors.AccessDeniedError, ("KV-ACC-", "KV-TLS-")),
    (errors.HistoryGoneError, ("KV-COL-001", "KV-SNAP-001")),
)


class SecondCollectionError(errors.RejectedError, ValueError):
    """A call names two collections. A program may catch it as a ValueError too."""

    @staticmethod
    def of(cause: str, fix: str) -> "SecondCollectionError":
        return SecondCollectionError("KV-REQ-001", "a transaction or a write can use only one collection", cause, fix)


def _text(field: object) -> str:
    if isinstance(field, str):
        return quoted(field)
    if isinstance(field, dict):
        members = ",".join([f"{quoted(name)}:{_text(member)}" for name, member in field.items()])
        return f"{{{members}}}"
    if isinstance(field, Value):
        return field.text()
    if isinstance(field, list):
        return f"[{','.join(map(_text, field))}]"
    if isinstance(field, int):
        return "true" if field is True else "false" if field is False else int.__repr__(field)
    raise TypeError(f"keys and prefixes must be str, and versions int, not {type(field).__name__}")


def dumps(request: Message) -> bytes:
    """Encodes a request around the texts of its values."""
    return _text(request).encode()


def loads(body: bytes) -> Message:
    """Decodes a response, or raises ValueError."""
    message = parse(body.decode())
    if isinstance(message, dict):
        return message
    raise ValueError("the response is not a JSON object")


def error_of(report: Message) -> errors.Error:
    """Returns the exception for an error that a node has reported."""
    code = report["code"]
    if code == PATH_UNKNOWN or (code == MALFORMED and UNKNOWN_FIELD.search(report["cause"])):
        message, cause = "the node does not know this call", f"it is older than this client: {report['cause']}"
        return errors.RejectedError(CALL_UNKNOWN, message, cause, "upgrade all nodes before their clients")
    kind: type[errors.Error] = errors.OutcomeUnknownError
    if report["outcome"] == "not_done":
        kind = next((kind for kind, prefixes in CLASSES if code.startswith(prefixes)), errors.RejectedError)
    return kind(code, report["message"], report["cause"], _advice.for_python(code, report["fix"]), report.get("facts"))


def not_committed(cause: str) -> errors.ConflictError:
    """Returns a conflict that the client has found by itself. The transaction runs again."""
    message = "the transaction was not committed"
    return errors.ConflictError(TRANSACTION_CONFLICT, message, cause, "retry, or raise its timeout")


def reads_have_changed() -> errors.ConflictError:
    return not_committed("other clients changed the keys that it read")


def error_of_operation(failure: Message, is_denial: bool = False) -> errors.Error:
    """Returns the exception for the error of one operation in a transaction, or for the denial of a commit."""
    facts = dict(failure["metadata"])
    report = {name: facts.pop(name) for name in ("code", "cause", "fix", "outcome")}
    if is_denial:
        report["outcome"] = "not_done"
    message = failure["message"].removeprefix(f"{report['code']}: ").removesuffix(f": {report['cause']}")
    return error_of({**report, "message": message, "facts": facts})


def own_id(members: list[Message]) -> str:
    """Returns the ID of the node that has sent this list of members."""
    return next((member["node"]["id"] for member in members if member["is_self"]), "")


def selection(where: str | None, params: Mapping[str, object] | None) -> Message:
    """Returns the field `filter` of a request. Parameters travel beside the expression, and are never parsed."""
    if where is None:
        if params:
            raise ValueError("params needs an expression in where")
        return {}
    parameters = {name: Value(value) for name, value in (params or {}).items()}
    return {"filter": {"expression": where, "parameters": parameters}}


def key_list(keys: Iterable[str]) -> list[str]:
    """Refuses a single key, which would be read as one key for each character."""
    if isinstance(keys, (str, bytes)):
        raise TypeError("pass a list of keys, such as [key]")
    return list(keys)


def check_collection(name: str) -> None:
    if not name:
        # Some calls would take it for the plain keys.
        raise errors.RejectedError("KV-REQ-001", "no collection was given", "the name is empty", "name a collection")


def check_ttl(ttl: float) -> None:
    if not 0 < ttl < math.inf:
        raise ValueError("ttl must be a positive number of seconds")
