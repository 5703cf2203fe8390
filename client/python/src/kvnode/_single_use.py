"""Guards the objects that end with their `with` block, and that belong to one process."""

import os
import threading


class Misuse(RuntimeError):
    """The program has used an object that it may not use. That object is left as it is."""


class Owner:
    """The process that has created an object.

    A forked child has none of the threads that keep the object current, and their locks may stay locked there.
    """

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._pid = os.getpid()

    @property
    def is_this_process(self) -> bool:
        return os.getpid() == self._pid

    def check(self) -> None:
        if not self.is_this_process:
            raise Misuse(f"this {self._kind} belongs to the parent process; call {self._kind}() again after the fork")


class SingleUse(Owner):
    """Admits one `with` block. A second one would run without the resource, or share it with the first."""

    def __init__(self, kind: str) -> None:
        super().__init__(kind)
        self._used = threading.Lock()

    def enter(self, has_ended: bool = False) -> None:
        """Raises RuntimeError unless this is the first block, in the process that created the object."""
        self.check()
        if has_ended or not self._used.acquire(blocking=False):
            raise Misuse(f"this {self._kind} has already been used; call {self._kind}() again for each `with` block")
