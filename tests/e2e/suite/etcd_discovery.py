"""Services find each other through Tooz, the discovery library of OpenStack, unchanged.

    python3 etcd_discovery.py HOST:PORT HOST:PORT      two nodes of a ring
"""

import sys
import time

from tooz import coordination

GROUP = b"web"
PATIENCE_S = 30


def member(node, name, beats=True):
    """A member that stays in the group while it sends heartbeats."""
    url = f"etcd3+http://{node}?membership_timeout=3&api_version=v3"
    coordinator = coordination.get_coordinator(url, name)
    coordinator.start(start_heart=beats)
    return coordinator


def members(coordinator):
    return coordinator.get_members(GROUP).get()


first, second = sys.argv[1:]
healthy = member(first, b"web-1")
healthy.create_group(GROUP).get()
healthy.join_group(GROUP, capabilities={"address": "10.2.1.7:80"}).get()
reader = member(second, b"reader")
dying = member(second, b"web-2", beats=False)
dying.join_group(GROUP, capabilities={"address": "10.2.1.8:80"}).get()
assert members(reader) == {b"web-1", b"web-2"}, members(reader)
found = reader.get_member_capabilities(GROUP, b"web-1").get()
assert found == {"address": "10.2.1.7:80"}, found

deadline = time.monotonic() + PATIENCE_S
while members(reader) != {b"web-1"}:
    assert time.monotonic() < deadline, members(reader)
    time.sleep(0.1)

with healthy.get_lock(b"deploy"):
    assert not reader.get_lock(b"deploy").acquire(blocking=False)
healthy.leave_group(GROUP).get()
assert members(reader) == set(), members(reader)
healthy.stop()
reader.stop()
print("services came, were found, and went")
