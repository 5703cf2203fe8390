"""The client, and its plain keys."""

from collections.abc import Callable, Iterable
from typing import TypeVar

from .. import _client
from .._credentials import Credentials, FilePath
from .._nodes import Nodes
from .._transport import Transport
from .collection import Collection
from .keys import KeySpace
from .locks import Guards, Lock, inner_guards
from .snapshot import Snapshot
from .threads import Threads, run, run_opening
from .transactions import PlainTransaction, call_body

T = TypeVar("T")


class Client(KeySpace):
    """The plain keys of a ring, and the way to its collections. It connects at the first call.

    It fails over between the nodes, and never repeats a write whose outcome is unknown. Threads may share it.
    A forked child may keep using it, but not the parent's watches, mirrors, leases and locks.

    Args:
        endpoints: A list of HOST[:PORT], or one string with commas. Each may start with http:// or https://.
            A name with several addresses counts as several nodes.
        timeout: For how many seconds a call is retried. The time to transfer a large value is added.
        token: A token or a credential from `kvnode user add`. With a credential, endpoints without a scheme use TLS.
        token_file: A file with the token or credential, which is read for each call.
        ca_file: The certificate of the ring's CA. Endpoints without a scheme then use TLS.
        cert_file: A client certificate. The TLS files are read for each connection.
        key_file: Its private key.
        route_to_leader: Whether to learn the ring's other members, and send each call to the leader of its key.
            Behind a proxy or NAT, the client uses only its endpoints anyway.
    """

    _inner: _client.Client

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
    ) -> None:
        credentials = Credentials(token, token_file, ca_file, cert_file, key_file)
        super().__init__(_client.Client(Transport(Nodes(endpoints, Threads(), credentials), timeout, route_to_leader)))

    def collection(self, name: str) -> Collection:
        """Returns a collection. Its first write creates it."""
        return Collection(self._inner.collection(name))

    def lock(self, name: str, *, ttl: float = 10, timeout: float | None = None, holder: str = "") -> Lock:
        """Like `Collection.lock` in the collection "locks", where it excludes `kvnode lock NAME`."""
        return run_opening(Lock, self._inner.lock(name, ttl=ttl, timeout=timeout, holder=holder))

    def snapshot(self, *, ttl: float = 60) -> Snapshot:
        """Returns a view of the plain keys that has every write acknowledged so far, and does not change.

        It lasts for `ttl`, which is at most 600.
        """
        return run_opening(Snapshot, self._inner.snapshot(ttl=ttl))

    def transaction(self, body: Callable[[PlainTransaction], T], *, timeout: float = 30, holding: Guards = None) -> T:
        """Like `KeySpace.transaction`. With `tx.collection(name)`, it also reads and writes one collection.

        Plain keys together with a collection or with `holding` need a ring at feature level 6.
        """
        return run(
            self._inner.transaction(
                lambda tx: call_body(body, PlainTransaction(tx)), timeout=timeout, holding=inner_guards(holding)
            )
        )

    def close(self) -> None:
        """Ends its watches, mirrors and snapshots, revokes its leases and locks, and closes its connections."""
        run(self._inner.close())

    def __enter__(self) -> "Client":  # noqa: PYI034 - typing.Self needs Python 3.11
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
