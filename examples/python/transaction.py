"""Moves an amount from one key to another, exactly once.

Usage: transaction.py ENDPOINT[,ENDPOINT...] FROM TO AMOUNT
"""

import itertools
import os
import sys

import grpc
from kvnode.v1.kv_pb2 import GetRequest, Operation, OperationResult, PutRequest
from kvnode.v1.transactions_pb2 import ExecuteRequest, ExecuteResponse
from kvnode.v1.transactions_pb2_grpc import TransactionsStub
from kvnode.v1.value_pb2 import Value
from nodes import Nodes, describe

TIMEOUT_S = 10


def balance(result: OperationResult) -> int:
    """Each operation has its own result, which may be an error."""
    if result.HasField("error"):
        sys.exit(result.error.message)
    if not result.get.value.HasField("integer_value"):
        sys.exit("a balance is not an integer")
    return result.get.value.integer_value


def put(key: str, number: int) -> Operation:
    return Operation(put=PutRequest(key=key, value=Value(integer_value=number)))


def commit(nodes: Nodes, log: bytes, writes: list[Operation], conflicts: int) -> ExecuteResponse:
    """With a commit id, repeating the call returns the outcome of the first one."""
    request = ExecuteRequest(log=log, operations=writes, conflicts=conflicts, commit=True, commit_id=os.urandom(16))

    def send(channel: grpc.Channel) -> ExecuteResponse:
        try:
            return TransactionsStub(channel).Execute(request, timeout=TIMEOUT_S)
        finally:
            request.repeated_commit = True

    return nodes.retry(send)


def transfer(nodes: Nodes, source: str, target: str, amount: int) -> None:
    reads = ExecuteRequest(operations=[Operation(get=GetRequest(key=key)) for key in (source, target)])
    for conflicts in itertools.count():
        try:
            read = nodes.retry(lambda channel: TransactionsStub(channel).Execute(reads, timeout=TIMEOUT_S))
            left, arrived = balance(read.results[0]) - amount, balance(read.results[1]) + amount
            if left < 0:
                sys.exit(f"{source} has less than {amount}")
            done = commit(nodes, read.log, [put(source, left), put(target, arrived)], conflicts)
        except grpc.RpcError as error:
            if error.code() == grpc.StatusCode.ABORTED:
                continue  # Another client changed one of the keys, and nothing was written.
            sys.exit(describe(error))
        if not done.committed:
            sys.exit(f"not committed: the operation on {done.failed_key} failed")
        print(f"{source}: {left}, {target}: {arrived}")
        return


if __name__ == "__main__":
    if len(sys.argv) != 5 or sys.argv[2] == sys.argv[3]:
        sys.exit(__doc__)
    transfer(Nodes(sys.argv[1]), sys.argv[2], sys.argv[3], int(sys.argv[4]))
