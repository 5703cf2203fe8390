"""Deletes any number of keys: plain keys in batches, and those of a collection in as few revisions as possible.

Invariant: a failure is reported as not applied only if no key was deleted.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterable

from ._transport import Effect, Transport
from ._wire import Message, error_of_operation
from .errors import Error, OutcomeUnknownError, RejectedError

# The last key of a batch may exceed the limit on bytes.
BATCH_KEYS_MAX = 500
BATCH_BYTES_MAX = 64 << 10
# The keys of each revision but the last, if one cannot delete all.
PART_KEYS = 50_000
CHANGE_TOO_LARGE = "KV-COL-005"


class Deleted(int):
    """The number of keys that `Collection.delete_prefix` has deleted.

    Attributes:
        revisions: The revisions that have deleted them, for `Collection.undo`.
    """

    revisions: tuple[int, ...]

    def __new__(cls, count: int, revisions: Iterable[int] = ()) -> "Deleted":  # noqa: PYI034 - Self needs 3.11
        deleted = super().__new__(cls, count)
        deleted.revisions = tuple(revisions)
        return deleted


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
        raise _interrupted(error, deleted, "") from error
    return deleted


async def delete_items(
    prefix: str, edit: Callable[[Message], Awaitable[tuple[Message, int]]], ls: Callable[[str], AsyncIterator[str]]
) -> Deleted:
    """Deletes the first keys of a collection's prefix until one revision can delete the others."""
    done = Deleted(0)

    async def delete(span: Message) -> None:
        nonlocal done
        result, revision = await edit({"delete": {"span": span}})
        if count := int(result["count"]):
            done = Deleted(done + count, (*done.revisions, revision))

    try:
        while True:
            try:
                await delete({"prefix": prefix})
                return done
            except RejectedError as error:
                if error.code != CHANGE_TOO_LARGE or (last := await _last_of_part(ls(prefix))) is None:
                    raise
            await delete({"from_to": {"from": prefix, "to": last + "\0"}})
    except Error as error:
        if not done:
            raise
        raise _interrupted(error, done, f", or undo({list(done.revisions)})") from error


def _interrupted(error: Error, deleted: int, alternative: str) -> OutcomeUnknownError:
    message = f"{deleted} keys were deleted before this error: {error.message}"
    fix = f"call delete_prefix again{alternative}; {error.fix}"
    return OutcomeUnknownError(error.code, message, error.cause, fix, error.facts)


async def _last_of_part(keys: AsyncIterator[str]) -> str | None:
    last, count = None, 0
    async for key in keys:
        # A key that is not UTF-8 arrives altered, and cannot end a span.
        last, count = last if "\ufffd" in key else key, count + 1
        if count >= PART_KEYS and last is not None:
            break
    return last


async def _next_batch(keys: AsyncIterator[str]) -> list[str]:
    batch, size_bytes = [], 0
    async for key in keys:
        batch.append(key)
        size_bytes += len(key.encode())
        if len(batch) == BATCH_KEYS_MAX or size_bytes >= BATCH_BYTES_MAX:
            break
    return batch
