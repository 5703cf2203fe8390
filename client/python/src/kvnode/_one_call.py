"""A transaction whose operations are known in advance, so that the server can retry it."""

from collections.abc import Sequence
from typing import Any

from ._log import OPERATIONS_PER_CALL_MAX, VALUE_OMITTED, Log, error_code
from ._operation import Operation
from ._wire import Message
from .errors import RejectedError

# Before feature level 4, a node may refuse a commit ID for keys that are not in the log.
KEY_NOT_IN_LOG = "KV-TX-002"


async def commit(log: Log, operations: Sequence[Operation]) -> list[Any] | None:
    """Makes one attempt with an empty log, and returns the results if it has all of them."""
    results = await _send(log, operations)
    if len(results) != len(operations) or any(error_code(result) == VALUE_OMITTED for result in results):
        return None
    return [_decode(result) for result in results]


async def _send(log: Log, operations: Sequence[Operation]) -> list[Message]:
    if len(operations) <= OPERATIONS_PER_CALL_MAX:
        try:
            return await log.commit(operations)
        except RejectedError as error:
            if error.code != KEY_NOT_IN_LOG:
                raise
    results = await log.prepare(operations)
    await log.commit()
    return results


def _decode(result: Message) -> Any:
    ((kind, fields),) = result.items()
    return fields["existed"] if kind == "delete" else fields.get("value")
