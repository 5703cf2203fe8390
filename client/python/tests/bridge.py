"""Gives `kvnode.aio` the interface of the blocking client, so that both pass the same tests.

Every call runs in one event loop, which has a thread of its own.
"""

import asyncio
import functools
import inspect
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from kvnode import aio

CLASSES = tuple(getattr(aio, name) for name in aio.__all__)


@functools.cache
def _loop() -> asyncio.AbstractEventLoop:
    loop = asyncio.new_event_loop()
    loop.set_default_executor(ThreadPoolExecutor(64))
    threading.Thread(target=loop.run_forever, daemon=True).start()
    return loop


def _unwrap(value: Any) -> Any:
    if type(value) in (list, tuple) and any(isinstance(each, Bridge) for each in value):
        return [_unwrap(each) for each in value]
    return value._inner if isinstance(value, Bridge) else value


def _wrap(value: Any) -> Any:
    return Bridge(value) if isinstance(value, CLASSES) or hasattr(value, "__anext__") else value


def _call(function: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
    async def call() -> Any:
        result = function(*args, **{name: _unwrap(value) for name, value in kwargs.items()})
        return await result if inspect.isawaitable(result) else result

    return _wrap(asyncio.run_coroutine_threadsafe(call(), _loop()).result())


class Bridge:
    def __init__(self, inner: Any) -> None:
        self._inner = inner

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._inner, name)
        return functools.partial(_call, found) if callable(found) else _wrap(found)

    def transaction(self, body: Callable[[Any], Any], **settings: Any) -> Any:
        return _call(self._inner.transaction, lambda tx: asyncio.to_thread(body, Bridge(tx)), **settings)

    def __getitem__(self, key: str) -> Any:
        return _call(self._inner.__getitem__, key)

    def __iter__(self) -> "Bridge":
        return self

    def __next__(self) -> Any:
        try:
            return _call(self._inner.__anext__)
        except StopAsyncIteration:
            raise StopIteration from None

    def __enter__(self) -> Any:
        return _call(self._inner.__aenter__)

    def __exit__(self, *error: object) -> None:
        _call(self._inner.__aexit__, *error)


def client(*args: Any, **settings: Any) -> Any:
    return _call(aio.Client, *args, **settings)
