"""The constructor of the blocking client."""

from collections.abc import Iterable

from .. import _client
from .._credentials import Credentials, FilePath
from .._nodes import Nodes
from .._transport import Transport
from . import generated
from .threads import Threads


class Client(generated.Client):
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
