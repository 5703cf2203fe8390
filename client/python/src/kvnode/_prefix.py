"""Deletes any number of plain keys in batches.

Invariant: a failure is reported as not applied only if no key was deleted.
"""

from collections.abc import AsyncIterator

from ._transport import Effect, Transport
from ._wire import error_of_operation
from .errors import Error, OutcomeUnknownError

# The last key of a batch may exceed the limit on bytes.
BATCH_KEYS_MAX = 500
BATCH_BYTES_MAX = 64 << 10


async def delete_all(transport: Transport, keys: AsyncIterator[str]) -> int:
    """Returns how many of the keys existed."""
    deleted = 0
    try:
        while batch := await _next_batch(keys):
            request = {"operations": [{"delete": {"key": key}} for key in batch]}
            results = (await transport.call("kv/batch", request, Effect.WRITE))["results"]
            deleted += sum(result["delete"]["existed"] for result in results if "delete" in result)
            if failures := [error_of_operation(result["error"]) for result in results if "error" in result]:
                raise max(failures, key=lambda error: isinstance(error, OutcomeUnknownError))
    except Error as error:
        if not deleted:
            raise
        message = f"{deleted} keys were deleted before this error: {error.message}"
        fix = f"call delete_prefix again; {error.fix}"
        raise OutcomeUnknownError(error.code, message, error.cause, fix, error.facts) from error
    return deleted


async def _next_batch(keys: AsyncIterator[str]) -> list[str]:
    batch, size_bytes = [], 0
    async for key in keys:
        batch.append(key)
        size_bytes += len(key.encode())
        if len(batch) == BATCH_KEYS_MAX or size_bytes >= BATCH_BYTES_MAX:
            break
    return batch
