"""Compares etcd and kvnode through their JSON gateways in situations that random calls do not reach.

    etcd_scenarios.py quorum ETCD_URL KVNODE_URL PID...    pauses the processes, which takes the quorum from both servers
    etcd_scenarios.py users ETCD_URL KVNODE_URL NAME=TOKEN...    the users of kvnode, which this script also creates in etcd

Every difference must be listed below with kvnode's outcome, and in docs/reference/etcd.md.
"""

import base64
import json
import os
import signal
import sys
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

PATIENCE_S = 60
HAS_LEADER = {"Grpc-Metadata-Hasleader": "true"}
OK = "ok"
NO_LEADER = (14, "etcdserver: no leader")
TIMED_OUT = (14, "etcdserver: request timed out")
DENIED = (7, "etcdserver: permission denied")
NO_NAME = (3, "etcdserver: user name is empty")
BAD_TOKEN = (16, "etcdserver: invalid auth token")


def encoded(text):
    return base64.b64encode(text.encode()).decode()


KEY = {"key": encoded("k")}
PUT = KEY | {"value": encoded("v")}
WATCH = {"create_request": KEY}
LEASE = {"ID": 7}


def send(url, path, body=None, headers=None):
    """Sends a request, a GET if it has no body, and returns the open response."""
    data = None if body is None else json.dumps(body).encode()
    request = urllib.request.Request(url + path, data, {"Content-Type": "application/json"} | (headers or {}))
    try:
        return urllib.request.urlopen(request, timeout=PATIENCE_S)
    except urllib.error.HTTPError as refusal:
        return refusal


def ask(url, path, body=None, headers=None):
    """The response, or the first message of a stream."""
    with send(url, path, body, headers) as response:
        return json.loads(response.readline())


def outcome(answer, view=lambda _: OK):
    """The code and text of an error, or a view of a successful response."""
    error = answer.get("error")
    if isinstance(error, dict):
        return error["grpc_code"], error["message"]
    if error:
        return answer["code"], error
    answer = answer.get("result", answer)
    return ("canceled", answer["cancel_reason"]) if answer.get("canceled") else view(answer)


def require(url, path, body, headers=None):
    answer = ask(url, path, body, headers)
    assert outcome(answer) == OK, f"{url}{path}: {answer}"
    return answer


def compare(outcomes, differences):
    """`outcomes` maps a case to the outcomes at etcd and at kvnode."""
    wrong = [
        f"{case}: etcd {etcd}, kvnode {kvnode}"
        for case, (etcd, kvnode) in outcomes.items()
        if kvnode != differences.get(case, etcd)
    ]
    if wrong:
        sys.exit("\n".join(wrong))
    alike = sum(etcd == kvnode for etcd, kvnode in outcomes.values())
    print(f"{alike} of {len(outcomes)} cases are answered alike, and the others differ as documented")


def quorum(urls, pids):
    watches = []
    for url in urls:
        require(url, "/v3/lease/grant", LEASE | {"TTL": 600})
        require(url, "/v3/kv/put", PUT)
        watches.append([send(url, "/v3/watch", WATCH, headers) for headers in (HAS_LEADER, None)])
        assert all(json.loads(watch.readline())["result"]["created"] for watch in watches[-1])
    for pid in pids:
        os.kill(int(pid), signal.SIGSTOP)
    outcomes = {"open watch, hasleader": [outcome(json.loads(strict.readline())) for strict, _ in watches]}
    assert outcomes["open watch, hasleader"][0] == NO_LEADER, outcomes

    cases = {
        "range": ("/v3/kv/range", KEY, None),
        "serializable range": ("/v3/kv/range", KEY | {"serializable": True}, lambda a: a["kvs"][0]["value"]),
        "put": ("/v3/kv/put", {"key": encoded("other")}, None),
        "txn": ("/v3/kv/txn", {"success": [{"request_range": KEY}]}, None),
        "watch": ("/v3/watch", WATCH, None),
        "grant": ("/v3/lease/grant", {"TTL": 600}, None),
        "keepalive": ("/v3/lease/keepalive", LEASE, None),
        "timetolive": ("/v3/lease/timetolive", LEASE, None),
        "leases": ("/v3/lease/leases", {}, lambda a: a["leases"]),
        "members": ("/v3/cluster/member/list", {}, lambda a: [len(m["clientURLs"]) for m in a["members"]]),
        "status": ("/v3/maintenance/status", {}, lambda a: (a.get("leader"), a["errors"])),
        "hash": ("/v3/maintenance/hash", {}, None),
        "alarm": ("/v3/maintenance/alarm", {}, None),
        "health": ("/health", None, lambda a: a["health"]),
        "version": ("/version", None, sorted),
    }

    def run(url, path, body, view, headers):
        return outcome(ask(url, path, body, headers), view or (lambda _: OK))

    # Many of these wait for a timeout, so they run at once.
    with ThreadPoolExecutor(4 * len(cases)) as pool:
        running = {
            name + suffix: [pool.submit(run, url, *case, headers) for url in urls]
            for name, case in cases.items()
            for suffix, headers in (("", None), (", hasleader", HAS_LEADER))
        }
    outcomes |= {name: [side.result() for side in sides] for name, sides in running.items()}

    for pid in pids:
        os.kill(int(pid), signal.SIGCONT)
    deadline = time.monotonic() + PATIENCE_S
    for url in urls:
        while outcome(ask(url, "/v3/kv/put", PUT, HAS_LEADER)) != OK:
            assert time.monotonic() < deadline, f"{url} does not recover"
            time.sleep(0.2)
    outcomes["open watch"] = [
        outcome(json.loads(patient.readline()), lambda a: a["events"][0]["kv"]["version"]) for _, patient in watches
    ]
    # For a write, etcd 3.4 reports its timeout as UNKNOWN, "context deadline exceeded".
    differences = dict.fromkeys(("keepalive", "timetolive", "put", "grant"), TIMED_OUT)
    compare(outcomes, differences | {"alarm": OK})


def enable_etcd_users(url, passwords):
    everything = {"key": encoded("\0"), "range_end": encoded("\0")}
    permissions = {
        "reader": everything | {"permType": "READ"},
        "writer": everything | {"permType": "READWRITE"},
        "outsider": {"key": encoded("elsewhere"), "permType": "READ"},
    }
    for name, password in (passwords | {"root": "root"}).items():
        require(url, "/v3/auth/user/add", {"name": name, "password": password})
        require(url, "/v3/auth/role/add", {"name": name})
        require(url, "/v3/auth/user/grant", {"user": name, "role": name})
        if name in permissions:
            require(url, "/v3/auth/role/grant", {"name": name, "perm": permissions[name]})
    require(url, "/v3/auth/enable", {})


def users(urls, arguments):
    passwords = dict(argument.split("=", 1) for argument in arguments)
    enable_etcd_users(urls[0], passwords)

    def log_in(url, name):
        answer = require(url, "/v3/auth/authenticate", {"name": name, "password": passwords[name]})
        return {"Authorization": answer["token"]}

    logins = {name: [log_in(url, name) for url in urls] for name in passwords}
    logins |= {"nobody": [None, None], "bad token": [{"Authorization": "wrong.1"}] * 2}
    for url, writer in zip(urls, logins["writer"]):
        require(url, "/v3/lease/grant", LEASE | {"TTL": 600}, writer)
        require(url, "/v3/kv/put", {"key": encoded("leased"), "lease": LEASE["ID"]}, writer)
    reads = {"compare": [KEY], "success": [{"request_range": KEY}]}
    calls = {
        "range": ("/v3/kv/range", KEY),
        "put": ("/v3/kv/put", PUT),
        "delete": ("/v3/kv/deleterange", KEY),
        "read-only txn": ("/v3/kv/txn", reads),
        "txn that may write": ("/v3/kv/txn", reads | {"failure": [{"request_put": PUT}]}),
        "watch": ("/v3/watch", WATCH),
        "grant": ("/v3/lease/grant", {"TTL": 600}),
        "keepalive": ("/v3/lease/keepalive", LEASE),
        "timetolive": ("/v3/lease/timetolive", LEASE | {"keys": True}),
        "leases": ("/v3/lease/leases", {}),
        "revoke": ("/v3/lease/revoke", LEASE),
        "members": ("/v3/cluster/member/list", {}),
        "status": ("/v3/maintenance/status", {}),
        "alarm": ("/v3/maintenance/alarm", {}),
        "hash": ("/v3/maintenance/hash", {}),
        "wrong password": ("/v3/auth/authenticate", {"name": "reader", "password": "wrong"}),
    }
    # The writer comes last, because it revokes the lease.
    outcomes = {
        (name, call): [outcome(ask(url, *request, login)) for url, login in zip(urls, logins[name])]
        for name in ("nobody", "bad token", "outsider", "reader", "writer")
        for call, request in calls.items()
    }
    # etcd 3.4 checks few calls beside those for keys. Here only the member list and the login are open.
    guarded = ("watch", "grant", "keepalive", "timetolive", "leases", "status", "alarm", "hash")
    differences = {("nobody", call): NO_NAME for call in guarded}
    differences |= {("bad token", call): BAD_TOKEN for call in guarded}
    differences |= {("outsider", call): DENIED for call in ("grant", "keepalive", "timetolive", "leases")}
    differences |= {("reader", call): DENIED for call in ("grant", "keepalive")}
    # etcd reserves the hash for root, and refuses others with the code UNKNOWN.
    differences |= {("outsider", "hash"): DENIED, ("reader", "hash"): OK, ("writer", "hash"): OK}
    compare(outcomes, differences)


{"quorum": quorum, "users": users}[sys.argv[1]](sys.argv[2:4], sys.argv[4:])
