"""Guards the objects that end with their `with` block."""

import os
import threading


class SingleUse:
    """Admits one `with` block. A second one would run without the resource, or share it with the first."""

    def __init__(self, kind: str) -> None:
        self._kind = kind
        self._used = threading.Lock()
        self._pid = os.getpid()

    def enter(self, has_ended: bool = False) -> None:
        """Raises RuntimeError unless this is the first block, in the process that created the object."""
        if os.getpid() != self._pid:
            problem = "belongs to the parent process"
        elif has_ended or not self._used.acquire(blocking=False):
            problem = "has already been used"
        else:
            return
        raise RuntimeError(f"this {self._kind} {problem}; call {self._kind}() again for each `with` block")
