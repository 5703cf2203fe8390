"""What one attempt of a transaction commits, and what it gets back."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from ._edit import Edit
from ._holding import Holding
from ._log import Log
from ._operation import Operation
from ._points import Reservation
from ._wire import Message


@dataclass
class Draft:
    """A commit that has no ID and no point yet.

    Attributes:
        conflicts: How often the transaction has been retried.
        deadline: When the transaction's time is up, on the monotonic clock.
        holding: The locks and leases that must be held.
        log: The log of the plain keys, or None if the attempt has used none.
        operations: Further operations on plain keys.
        is_whole: Whether those operations are all that the transaction does with plain keys.
        collection: The collection of `holding`, `reads` and `edit`. It is empty if the attempt has used none.
        reads: The revision that had last changed each key that was read, or 0 if the key did not exist.
        reservation: The keys that the attempt has reserved. The commit releases them.
        size_bytes: The size of the request, once it has been built.
    """

    conflicts: int
    deadline: float
    holding: Holding
    log: Log | None = None
    operations: Sequence[Operation] = ()
    is_whole: bool = False
    collection: str = ""
    reads: dict[str, int] = field(default_factory=dict)
    edit: Edit | None = None
    reservation: Reservation | None = None
    size_bytes: int = 0

    @property
    def first_written_key(self) -> str | None:
        """The first plain key that it writes."""
        if self.log is not None and self.log.has_writes:
            return self.log.first_key
        return next((operation._key for operation in self.operations if operation._is_write), None)

    @property
    def has_writes(self) -> bool:
        return self.first_written_key is not None or (self.edit is not None and self.edit.has_writes)


class Results(NamedTuple):
    """The results of a commit's operations on plain keys, and of its edit. After a lost response, they are empty."""

    plain: Sequence[Message] = ()
    edit: Sequence[Message] = ()
