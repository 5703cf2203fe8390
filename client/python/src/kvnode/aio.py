"""The client for asyncio. It has the methods of `kvnode.Client`, and uses the errors and result types of `kvnode`.

- Await what calls the ring or waits. The reads of a mirror do neither.
- A write inside a transaction is sent with the commit, so it works with and without `await`.
- Do not await `collection`, `tx.collection` and `lease_by_id`, which make no call.
- Iterate over `ls`, `find`, `history` and a watch with `async for`.
- Open a lock, lease, watch, mirror or snapshot with `async with`. A cancelled task then leaves none of them behind.
- A write or a transaction that is cancelled may still be applied, as after an `OutcomeUnknownError`.
"""

from collections.abc import Iterable

from . import _client
from ._collection import Collection
from ._collection_transaction import CollectionTransaction
from ._combining import Combiner
from ._credentials import Credentials, FilePath
from ._keys import KeySpace
from ._lease import Lease
from ._listing import Listing, Matches
from ._lock import Lock
from ._mirror import Mirror
from ._nodes import Nodes
from ._opening import Opening
from ._plain_transaction import PlainTransaction
from ._snapshot import Snapshot, SnapshotKeys
from ._tasks import Tasks
from ._transaction import Transaction
from ._transport import Transport
from ._watch import ChangeWatch, Watch

__all__ = [
    "ChangeWatch",
    "Client",
    "Collection",
    "CollectionTransaction",
    "KeySpace",
    "Lease",
    "Listing",
    "Lock",
    "Matches",
    "Mirror",
    "Opening",
    "PlainTransaction",
    "Snapshot",
    "SnapshotKeys",
    "Transaction",
    "Watch",
]


class Client(_client.Client):
    """The asynchronous form of `kvnode.Client`, whose arguments it takes. Tasks may share it, also those of several loops.

    A loop sends up to 64 requests to a node at a time. Further ones wait, which counts towards `timeout`. The commits
    and the retries of transactions have places of their own.
    Leases and locks are renewed by a task, so they are lost if the program blocks the event loop for most of their TTL.

    Args:
        combine_calls: Whether concurrent small reads and writes of single keys may share a request.
            Each keeps its own result, timeout and cancellation.
    """

    def __init__(
        self,
        endpoints: str | Iterable[str] = "127.0.0.1:8000",
        *,
        timeout: float = 10,
        token: str | None = None,
        token_file: FilePath | None = None,
        ca_file: FilePath | None = None,
        cert_file: FilePath | None = None,
        key_file: FilePath | None = None,
        route_to_leader: bool = True,
        combine_calls: bool = True,
    ) -> None:
        nodes = Nodes(endpoints, Tasks(), Credentials(token, token_file, ca_file, cert_file, key_file))
        super().__init__(Transport(nodes, timeout, route_to_leader, Combiner(nodes) if combine_calls else None))
