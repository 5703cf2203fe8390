"""The Python client of kvnode, a peer-to-peer, strongly consistent key-value store.

Start with `Client`, or for asyncio with `import kvnode.aio`.
"""

import pkgutil

from ._blocking.client import Client
from ._blocking.generated import (
    ChangeWatch,
    Collection,
    CollectionTransaction,
    KeySpace,
    Lease,
    Listing,
    Lock,
    Matches,
    Mirror,
    PlainTransaction,
    Snapshot,
    SnapshotKeys,
    Transaction,
    Watch,
)
from ._changes import Change, Changes
from ._collection import Undo, UndoChange
from ._feed import Event
from ._history import HistoryRule
from ._keys import Index, Stale
from ._lease import LeaseRef
from ._listing import Count, Entry, Page, Size, Usage
from ._operation import Operation
from .errors import (
    AccessDeniedError,
    ConflictError,
    Error,
    HistoryGoneError,
    LockLostError,
    LockTimeoutError,
    NotAppliedError,
    NotFoundError,
    OutcomeUnknownError,
    RejectedError,
    UnavailableError,
    UsageWarning,
)

__version__ = "0.10.0"

__all__ = [
    "AccessDeniedError",
    "Change",
    "ChangeWatch",
    "Changes",
    "Client",
    "Collection",
    "CollectionTransaction",
    "ConflictError",
    "Count",
    "Entry",
    "Error",
    "Event",
    "HistoryGoneError",
    "HistoryRule",
    "Index",
    "KeySpace",
    "Lease",
    "LeaseRef",
    "Listing",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "Matches",
    "Mirror",
    "NotAppliedError",
    "NotFoundError",
    "Operation",
    "OutcomeUnknownError",
    "Page",
    "PlainTransaction",
    "RejectedError",
    "Size",
    "Snapshot",
    "SnapshotKeys",
    "Stale",
    "Transaction",
    "UnavailableError",
    "Undo",
    "UndoChange",
    "Usage",
    "UsageWarning",
    "Watch",
]

# Otherwise this package would hide the `kvnode.v1` that a program has generated with protoc.
__path__ = pkgutil.extend_path(__path__, __name__)
