"""The Python client of kvnode, a peer-to-peer, strongly consistent key-value store. Start with `Client`."""

import pkgutil

from ._client import Client
from ._collection import Collection, Undo, UndoChange
from ._feed import Event
from ._keys import Entry, Index, KeySpace, Matches
from ._lease import Lease
from ._lock import Lock
from ._operation import Operation
from ._plain_transaction import PlainTransaction
from ._snapshot import Snapshot
from ._transaction import Transaction
from ._watch import Mirror, Watch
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
)

__version__ = "0.5.0"

__all__ = [
    "AccessDeniedError",
    "Client",
    "Collection",
    "ConflictError",
    "Entry",
    "Error",
    "Event",
    "HistoryGoneError",
    "Index",
    "KeySpace",
    "Lease",
    "Lock",
    "LockLostError",
    "LockTimeoutError",
    "Matches",
    "Mirror",
    "NotAppliedError",
    "NotFoundError",
    "Operation",
    "OutcomeUnknownError",
    "PlainTransaction",
    "RejectedError",
    "Snapshot",
    "Transaction",
    "UnavailableError",
    "Undo",
    "UndoChange",
    "Watch",
]

# Otherwise this package would hide the `kvnode.v1` that a program has generated with protoc.
__path__ = pkgutil.extend_path(__path__, __name__)
