"""The client, and its plain keys."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

from .. import _client
from .._changes import Change
from .._credentials import Credentials, FilePath
from .._history import HistoryRule
from .._nodes import Nodes
from .._transport import Transport
from .collection import Collection
from .keys import KeySpace
from .locks import Guards, Lock, inner_guards
from .snapshot import Snapshot
from .threads import Threads, iterate, run, run_opening
from .transactions import PlainTransaction, call_body
from .watches import ChangeWatch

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

    def keep_history(
        self, prefix: str, retention: float | None = None, *, max_bytes: int | None = None, collections: bool = False
    ) -> None:
        """Makes the ring keep every later change of the plain keys with a prefix, for `watch_changes` and `history`.

        It needs the administer permission. Calling it again changes only the limits that you pass.

        Args:
            retention: For how many seconds a change is kept; at first an hour.
            max_bytes: The limit on these changes at one node; at first 256 MiB. Beyond it, the oldest are discarded.
            collections: Whether the prefix selects collections by their names instead.
        """
        run(self._inner.keep_history(prefix, retention, max_bytes=max_bytes, collections=collections))

    def remove_history_rule(self, prefix: str, *, collections: bool = False) -> bool:
        """Undoes `keep_history`, which discards its changes and ends their watches. Returns whether the rule existed."""
        return run(self._inner.remove_history_rule(prefix, collections=collections))

    def history_rules(self) -> list[HistoryRule]:
        """Returns the rules of `keep_history`, with their sizes and ages. It needs the administer permission."""
        return run(self._inner.history_rules())

    def history(self, key: str) -> Iterator[Change]:
        """Returns the changes of a plain key that `keep_history` has kept, newest first."""
        return iterate(self._inner.history(key))

    def watch_changes(
        self,
        prefix: str = "",
        where: str | None = None,
        params: Mapping[str, object] | None = None,
        *,
        collections: bool = False,
        with_values: bool = False,
        position: str | Sequence[str] | None = None,
        share: tuple[int, int] | None = None,
        limit: int = 1000,
    ) -> ChangeWatch:
        """Returns every change of the plain keys with a prefix exactly once, in batches. It needs `keep_history`.

        The changes of one key are in order, and so are those of one collection. Others have no common order.
        The watch raises `HistoryGoneError` if the history no longer has its next change. It never skips one.

        Args:
            where: A write of a value that does not match is reported as a deletion.
            collections: Whether to follow all collections whose names have the prefix instead, also future ones.
            with_values: Whether to put the current values first. Without it or a position, the watch starts now.
            position: The `position` of a batch, after which it continues. To change the number of shares, stop all
                consumers, and give each new one the list of all their positions.
            share: (2, 8) follows only the second of eight parts of the keys or collections.
            limit: The most changes in a batch, up to 10,000. Only the revision or transaction that reaches it stays whole.
        """
        opening = self._inner.watch_changes(
            prefix,
            where,
            params,
            collections=collections,
            with_values=with_values,
            position=position,
            share=share,
            limit=limit,
        )
        return ChangeWatch(run(opening))

    def transaction(self, body: Callable[[PlainTransaction], T], *, timeout: float = 30, holding: Guards = None) -> T:
        """Like `KeySpace.transaction`. With `tx.collection(name)`, it also reads and writes one collection."""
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
