"""Deletes any number of keys, in as many requests as that takes.

Invariant: a failure is reported as not applied only if no key was deleted.
"""

from collections.abc import AsyncIterator, Awaitable, Callable

from ._routes import partition_order
from ._transport import Transport
from ._wire import NO_MEMORY_FOR_REQUEST, Message, error_of_operation
from ._writes import write
from .errors import Error, NotAppliedError, OutcomeUnknownError

CHANGE_TOO_LARGE = "KV-COL-005"
# The last key of a batch may exceed the limit on bytes.
BATCH_KEYS_MAX = 500
BATCH_BYTES_MAX = 64 << 10
# The same for each revision of a collection's deletion that needs several.
PART_KEYS_MAX = 50_000
PART_BYTES_MAX = 4 << 20
# The same for the plain keys that are listed and sorted before they are divided into batches.
SORTED_KEYS_MAX = 10_000
SORTED_BYTES_MAX = 1 << 20


async def delete_all(transport: Transport, keys: AsyncIterator[str]) -> int:
    """Deletes plain keys, and returns how many of them existed."""
    deleted, keys_max = 0, BATCH_KEYS_MAX
    try:
        unsent: list[str] = []
        while unsent := unsent or await _next_by_partition(keys):
            batch = _first_batch(unsent, keys_max)
            request = {"operations": [{"delete": {"key": key}} for key in batch]}
            try:
                results = (await write(transport, "kv/batch", request))["results"]
            except NotAppliedError as error:
                if error.code != NO_MEMORY_FOR_REQUEST or len(batch) == 1:
                    raise
                # A node that is short of memory still takes small requests.
                keys_max = len(batch) // 2
                continue
            unsent = unsent[len(batch) :]
            deleted += sum(result["delete"]["existed"] for result in results if "delete" in result)
            if failures := [error_of_operation(result["error"]) for result in results if "error" in result]:
                raise max(failures, key=lambda error: isinstance(error, OutcomeUnknownError))
    except Error as error:
        if not deleted:
            raise
        raise _stopped_after(deleted, error) from error
    return deleted


async def delete_items(
    prefix: str, delete_span: Callable[[Message], Awaitable[int]], ls: Callable[[str], AsyncIterator[str]]
) -> int:
    """Deletes the keys of a collection, in one revision if that is within the limits of an edit."""
    deleted = 0
    try:
        while True:
            try:
                return deleted + await delete_span({"prefix": prefix})
            except NotAppliedError as error:
                if error.code != CHANGE_TOO_LARGE:
                    raise
                part = await _next_keys(ls(prefix), PART_KEYS_MAX, PART_BYTES_MAX)
                count = await delete_span({"from_to": {"from": prefix, "to": part[-1] + "\0"}}) if part else 0
                if not count:
                    raise
                deleted += count
    except Error as error:
        if not deleted:
            raise
        raise _stopped_after(deleted, error) from error


def _stopped_after(deleted: int, error: Error) -> OutcomeUnknownError:
    message = f"{deleted} keys were deleted before this error: {error.message}"
    return OutcomeUnknownError(error.code, message, error.cause, f"call delete_prefix again; {error.fix}", error.facts)


async def _next_by_partition(keys: AsyncIterator[str]) -> list[str]:
    """Each partition of a batch needs its own messages and votes, so a batch should have few of them."""
    return sorted(await _next_keys(keys, SORTED_KEYS_MAX, SORTED_BYTES_MAX), key=partition_order)


def _first_batch(keys: list[str], keys_max: int) -> list[str]:
    size_bytes = 0
    for count, key in enumerate(keys, 1):
        size_bytes += len(key.encode())
        if count == keys_max or size_bytes >= BATCH_BYTES_MAX:
            return keys[:count]
    return keys


async def _next_keys(keys: AsyncIterator[str], keys_max: int, bytes_max: int) -> list[str]:
    batch, size_bytes = [], 0
    async for key in keys:
        batch.append(key)
        size_bytes += len(key.encode())
        if len(batch) == keys_max or size_bytes >= bytes_max:
            break
    return batch
