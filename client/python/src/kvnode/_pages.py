"""Results that arrive in pages."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from typing import TypeVar

from ._transport import Transport
from ._wire import Message

T = TypeVar("T")
# The items of a response, and the fields that the request for the next page changes, if there is one.
Parsed = tuple[Iterable[T], Message | None]


class Pages(AsyncIterator[T]):
    """Fetches a page when it needs one. After an error or a cancellation, iterating again continues it."""

    def __init__(
        self, transport: Transport, method: str, request: Message | None, parse: Callable[[Message], Parsed[T]]
    ) -> None:
        self._transport = transport
        self._method = method
        self._request = request
        self._parse = parse
        self._items: deque[T] = deque()
        self._fetching = transport.runtime.mutex()

    async def __anext__(self) -> T:
        if not self._items:
            async with self._fetching:
                while not self._items:
                    if self._request is None:
                        raise StopAsyncIteration
                    items, changes = self._parse(await self._transport.call(self._method, self._request))
                    self._items.extend(items)
                    self._request = None if changes is None else {**self._request, **changes}
        return self._items.popleft()
