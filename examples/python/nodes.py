"""What the examples share: failover between nodes, and the details of errors.

docs/guide/clients.md says how to generate the package kvnode.v1 and run them.
"""

import time
from collections.abc import Callable
from typing import TypeVar

import grpc
from google.rpc import error_details_pb2
from grpc_status import rpc_status

T = TypeVar("T")

OPTIONS = [
    # A response may be far larger than the default limit of 4 MiB.
    ("grpc.max_receive_message_length", -1),
    # Pings end a watch or a wait at a node that has become silent.
    ("grpc.keepalive_time_ms", 5_000),
    ("grpc.http2.ping_timeout_ms", 5_000),
    ("grpc.http2.max_pings_without_data", 0),
]


class Nodes:
    """Channels to the nodes of a ring, of which one is in use."""

    def __init__(self, endpoints: str) -> None:
        self._channels = [grpc.insecure_channel(endpoint, OPTIONS) for endpoint in endpoints.split(",")]
        self._current = 0

    def retry(self, call: Callable[[grpc.Channel], T], seconds: float = 30) -> T:
        """Repeats a call at one node after another, for at most this long. It must be safe to repeat."""
        deadline = time.monotonic() + seconds
        while True:
            current = self._current
            try:
                return call(self._channels[current])
            except grpc.RpcError as error:
                if not is_transient(error) or time.monotonic() > deadline:
                    raise
            self._current = (current + 1) % len(self._channels)
            time.sleep(0.1)


def details(error: grpc.RpcError) -> dict[str, str]:
    """The code, cause, fix and outcome of an error. Empty if it comes from the gRPC library and not from a node."""
    status = rpc_status.from_call(error) if isinstance(error, grpc.Call) else None
    if status is None:
        return {}
    info = error_details_pb2.ErrorInfo()
    for detail in status.details:
        if detail.Unpack(info) and info.domain == "kvnode":
            return dict(info.metadata)
    return {}


def is_transient(error: grpc.RpcError) -> bool:
    """Whether a later call or another node may succeed."""
    is_busy = details(error).get("code") in ("KV-OP-003", "KV-REQ-005")
    return is_busy or error.code() in (
        grpc.StatusCode.UNAVAILABLE,
        grpc.StatusCode.DEADLINE_EXCEEDED,
        grpc.StatusCode.UNKNOWN,
    )


def describe(error: grpc.RpcError) -> str:
    """An error as text for a person."""
    found = details(error)
    return f"{error.details()}\n  fix: {found['fix']}" if found else f"outcome unknown: {error.details()}"
