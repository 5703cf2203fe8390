#!/usr/bin/env python3
"""A transaction over two keys through gRPC.

    python3 -m venv env
    env/bin/pip install grpcio grpcio-tools
    env/bin/python grpc_transaction.py [HOST:PORT]

Moves 10 from one account to the other. If somebody else changed one of them meanwhile, the commit is aborted,
nothing was moved, and the whole transaction is done again.
"""

import itertools
import os
import pathlib
import random
import sys
import time

import grpc

sys.path.append(str(pathlib.Path(__file__).resolve().parent.parent / "proto"))
kv = grpc.protos("kvnode/v1/kv.proto")
values = grpc.protos("kvnode/v1/value.proto")
tx, services = grpc.protos_and_services("kvnode/v1/transactions.proto")

ENDPOINT = sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:8000"
transactions = services.TransactionsStub(grpc.insecure_channel(ENDPOINT))


def get(key):
    return kv.Operation(get=kv.GetRequest(key=key))


def put(key, number):
    return kv.Operation(put=kv.PutRequest(key=key, value=values.Value(integer_value=number)))


def execute(log=b"", commit=False, operations=(), conflicts=0):
    request = tx.ExecuteRequest(log=log, commit=commit, operations=operations, conflicts=conflicts)
    return transactions.Execute(request, timeout=30)


def commit_once(log, operations, conflicts):
    request = tx.ExecuteRequest(log=log, commit=True, operations=operations, conflicts=conflicts, commit_id=os.urandom(16))
    deadline = time.monotonic() + 50
    while (left := deadline - time.monotonic()) > 0:
        try:
            return transactions.Execute(request, timeout=min(left, 10)).committed
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.ABORTED:
                raise
            is_lost = error.code() in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED, grpc.StatusCode.UNKNOWN)
            if not is_lost or "KV-TX-005" in error.details():
                raise RuntimeError("it is not known whether the transfer was done") from error
        request.repeated_commit = True
        time.sleep(0.1)
    raise RuntimeError("it is not known whether the transfer was done")


def transfer(source, target, amount):
    for conflicts in itertools.count():
        read = execute(operations=[get(source), get(target)], conflicts=conflicts)
        have, had = (result.get.value.integer_value for result in read.results)
        if have < amount:
            return False
        try:
            # Nothing was locked: the log says what was read, and goes back with the writes.
            return commit_once(read.log, [put(source, have - amount), put(target, had + amount)], conflicts)
        except grpc.RpcError as error:
            if error.code() != grpc.StatusCode.ABORTED:
                raise


run = random.randrange(10**9)
savings, cash = f"savings-{run}", f"cash-{run}"
execute(commit=True, operations=[put(savings, 100), put(cash, 0)])
moved = transfer(savings, cash, 10)
left = [r.get.value.integer_value for r in execute(commit=True, operations=[get(savings), get(cash)]).results]
print(f"moved: {moved}, savings: {left[0]}, cash: {left[1]}")
