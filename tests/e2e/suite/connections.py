"""Usage: connections.py ENDPOINT,... PID. Any failed call raises. PID is the node at the last endpoint."""

import os
import signal
import sys
import time
from pathlib import Path

import grpc

PUT = "/etcdserverpb.KV/Put"
REQUEST = b"\x0a\x01k\x12\x01v"


def is_running(pid):
    """The test reaps the node only later, so one that has exited is a zombie."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"


def put_at_once(put, count):
    for call in [put.future(REQUEST, timeout=60) for _ in range(count)]:
        call.result()


def main():
    endpoints, pid = sys.argv[1], int(sys.argv[2])
    options = [("grpc.lb_policy_name", "round_robin"), ("grpc.enable_http_proxy", 0)]
    put = grpc.insecure_channel(f"ipv4:{endpoints}", options).unary_unary(PUT)
    put_at_once(put, 100)
    os.kill(pid, signal.SIGTERM)
    written, deadline = 0, time.monotonic() + 30
    while is_running(pid):
        assert time.monotonic() < deadline, "the node does not exit"
        put_at_once(put, 8)
        written += 8
    put_at_once(put, 100)
    print(f"{written} writes succeeded while the node stopped")


if __name__ == "__main__":
    main()
