"""What a client remembers about its ring for a while. No result depends on it, so neither clocks nor races matter."""

import time
from collections.abc import Hashable
from typing import Generic, TypeVar

T = TypeVar("T")

ENTRIES_MAX = 4096


class Stopwatch:
    """Uses both clocks, because the monotonic one stops while the machine is suspended."""

    def __init__(self) -> None:
        self._monotonic, self._wall = time.monotonic(), time.time()

    @property
    def elapsed_s(self) -> float:
        return max(time.monotonic() - self._monotonic, time.time() - self._wall)


class Cache(Generic[T]):
    """Values that expire. It takes no lock, which a fork could leave locked."""

    def __init__(self) -> None:
        self._entries: dict[Hashable, tuple[T, Stopwatch, float]] = {}

    def get(self, key: Hashable) -> T | None:
        if (entry := self._entries.get(key)) is None:
            return None
        value, age, lifetime_s = entry
        return value if age.elapsed_s < lifetime_s else None

    def put(self, key: Hashable, value: T, lifetime_s: float, age: Stopwatch | None = None) -> None:
        if len(self._entries) >= ENTRIES_MAX and key not in self._entries:
            self.clear()
        self._entries[key] = value, age or Stopwatch(), lifetime_s

    def clear(self) -> None:
        self._entries.clear()
