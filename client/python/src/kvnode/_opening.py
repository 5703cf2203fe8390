"""The result of a call that opens something."""

from collections.abc import Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar

from ._runtime import Work
from ._single_use import SingleUse

R = TypeVar("R", bound=AbstractAsyncContextManager[Any, None])


class Opening(Coroutine[Any, Any, R]):
    """A lock, lease, watch, mirror or snapshot that is not open yet.

    Use it in `async with`, which also ends it if the task is cancelled. If you await it instead, end it yourself.
    """

    def __init__(self, kind: str, work: Work[R]) -> None:
        self._use = SingleUse(kind)
        self._work = work

    def __await__(self) -> Generator[Any, None, R]:
        return self._work.__await__()

    def send(self, value: Any) -> Any:
        return self._work.send(value)

    def throw(self, *error: Any) -> Any:
        return self._work.throw(*error)

    def close(self) -> None:
        self._work.close()

    async def __aenter__(self) -> R:
        self._use.enter()
        self._opened = await self._work
        await self._opened.__aenter__()
        return self._opened

    async def __aexit__(self, *error: Any) -> None:  # noqa: PYI036 - it only passes them on
        await self._opened.__aexit__(*error)
