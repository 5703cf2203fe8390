#!/usr/bin/env python3
"""Moves 10 from savings to cash through a generated gRPC stub. If a node fails, it never moves the amount twice.

    python3 -m venv env
    env/bin/pip install grpcio grpcio-tools
    KVNODE_TOKEN_FILE=app.credential env/bin/python examples/grpc_transaction.py [HOST:PORT [TIMES]]

HOST should resolve to all nodes, and be in their certificates. Leave out the variable if the ring requires no login.
"""

import base64
import itertools
import os
import ssl
import sys
import uuid
from pathlib import Path

import grpc  # type: ignore[import-untyped]

PROTO = Path(__file__).resolve().parent.parent / "proto"
sys.path.append(str(PROTO))
kv = grpc.protos("kvnode/v1/kv.proto")
values = grpc.protos("kvnode/v1/value.proto")
tx, services = grpc.protos_and_services("kvnode/v1/transactions.proto")

OPTIONS = [
    ("grpc.service_config", (PROTO / "grpc-service-config.json").read_text()),
    # Pings close the connection to a silent node, so that its calls are retried at another one.
    ("grpc.keepalive_time_ms", 5000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.ping_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
    # Replaced nodes return at new addresses. By default, a name is resolved at most once in 30 s.
    ("grpc.dns_min_time_between_resolutions_ms", 1000),
    # A request is retried only if it fits into this buffer, which has 256 KiB by default.
    ("grpc.per_rpc_retry_buffer_size", 128 << 20),
    ("grpc.max_receive_message_length", 128 << 20),
]


def connect(target: str, credential_file: str | None) -> grpc.Channel:
    if not credential_file:
        return grpc.insecure_channel(target, OPTIONS)
    _kind, token, *authorities, _checksum = Path(credential_file).read_text().strip().split(".")
    pem = "".join(ssl.DER_cert_to_PEM_cert(base64.urlsafe_b64decode(each + "==")) for each in authorities)
    tls, login = grpc.ssl_channel_credentials(pem.encode()), grpc.access_token_call_credentials(token)
    return grpc.secure_channel(target, grpc.composite_channel_credentials(tls, login), OPTIONS)


def put(key: str, number: int) -> object:
    return kv.Operation(put=kv.PutRequest(key=key, value=values.Value(integer_value=number)))


def transfer(channel: grpc.Channel, source: str, target: str, amount: int) -> None:
    stub = services.TransactionsStub(channel)
    gets = [kv.Operation(get=kv.GetRequest(key=key)) for key in (source, target)]
    for conflicts in itertools.count():
        read = stub.Execute(tx.ExecuteRequest(operations=gets, conflicts=conflicts))
        # A missing key has no `get`, and so counts as 0.
        have, had = (result.get.value.integer_value for result in read.results)
        puts = [put(source, have - amount), put(target, had + amount)]
        # With the point and the id, the commit is applied at most once, however often and however late it arrives.
        point = stub.Point(tx.PointRequest(key=source)).point
        commit = tx.CommitRequest(
            commit_id=uuid.uuid4().bytes, point=point, log=read.log, operations=puts, conflicts=conflicts
        )
        try:
            done = stub.Commit(commit)
        except grpc.RpcError as error:
            # An error speaks only for the channel's last sending, so only a denial lets the transaction start again.
            raise RuntimeError("it is not known whether the amount was moved") from error
        if not done.committed:
            if done.denial.metadata["code"] == "KV-TX-001":
                continue
            raise RuntimeError(f"nothing was moved: {done.denial.message}")
        print(f"{source}: {have - amount}, {target}: {had + amount}", flush=True)
        return


def main() -> None:
    target = sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:8000"
    with connect(target, os.environ.get("KVNODE_TOKEN_FILE")) as channel:
        for _ in range(int(sys.argv[2]) if len(sys.argv) > 2 else 1):
            transfer(channel, "savings", "cash", 10)


if __name__ == "__main__":
    main()
