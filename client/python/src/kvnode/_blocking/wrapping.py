"""What the generated classes need to pass attributes, guards and functions to and from those that they wrap."""

import inspect
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from .._holding import listed_guards
from .threads import call_back

T = TypeVar("T")
A = TypeVar("A")


class Wrapper:
    def __init__(self, inner: Any) -> None:
        self._inner = inner


class Attribute(Generic[T]):
    """An attribute of the wrapped object. Unlike a property, it can be patched by a program's tests."""

    def __set_name__(self, owner: type, name: str) -> None:
        self._name = name

    def __get__(self, wrapper: Wrapper | None, owner: type | None = None) -> T:
        value: Any = self if wrapper is None else getattr(wrapper._inner, self._name)
        return value  # type: ignore[no-any-return]


def inner_guards(guards: object) -> list[Any]:
    """Converts the argument `holding` for the shared code, which also checks it."""
    return [each._inner if isinstance(each, Wrapper) else each for each in listed_guards(guards)]


async def call_body(body: Callable[[A], T], transaction: A) -> T:
    result = call_back(body, transaction)
    if inspect.iscoroutine(result) or inspect.isgenerator(result):
        result.close()
        raise TypeError("the body of a transaction must not be async or a generator; kvnode.aio takes an async one")
    return result
