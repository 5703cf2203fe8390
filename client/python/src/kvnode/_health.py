"""Tells a node that is paused or cut off from one that only takes long to answer. A connection is silent in both cases.

Invariants:
1. A node is checked only while something waits for it, and all waiters share the checks.
2. A node counts as silent only if none of its connections has moved data during a whole check.
"""

import contextlib
import functools
import time

from ._http import Connection
from ._nodes import Node, Nodes
from .errors import Error

CHECK_INTERVAL_S = 1.0
# A nearby node that takes longer to answer is silent. Two round trips are added.
CHECK_TIMEOUT_S = 1.5


async def is_ready(connection: Connection) -> bool:
    await connection.request("GET /readyz")
    status = await connection.read_status()
    await connection.read_body()
    return status < 500


def suspect(nodes: Nodes, node: Node) -> None:
    """Starts a check in the background, if one is due and there is another node to move to."""
    if time.monotonic() >= node.check_due and len(nodes.all()) > 1:
        timeout_s = CHECK_TIMEOUT_S + 2 * node.link.round_trip_s
        node.checked_at = time.monotonic()
        node.check_due = node.checked_at + timeout_s + CHECK_INTERVAL_S
        # No thread can start while the interpreter exits, which must not fail the waiting call.
        with contextlib.suppress(RuntimeError):
            nodes.runtime.spawn(functools.partial(_check, nodes, node, timeout_s), "kvnode-health")


def leave_if_silent(node: Node, since: float) -> None:
    if node.silent_at > since:
        raise TimeoutError("it does not answer its health check")


async def _check(nodes: Nodes, node: Node, timeout_s: float) -> None:
    began = time.monotonic()
    try:
        with contextlib.ExitStack() as unless_ready:
            connection = await nodes.take(node, timeout_s)
            unless_ready.callback(connection.close)
            was_ready, node.was_ready = node.was_ready, await is_ready(connection)
            if node.was_ready:
                unless_ready.pop_all()
                node.put_back(connection)
            # Only the change counts, because a node that is not ready may still serve some keys.
            elif was_ready:
                node.unready_at = time.monotonic()
                nodes.avoid(node)
    except TimeoutError:
        if node.link.active_until < began:
            node.silent_at = time.monotonic()
            nodes.avoid(node)
            node.disconnect()
            node.dismiss_waiters()
    except (OSError, Error):
        # A node that is stopping refuses connections, but still answers the calls that it has.
        pass
    finally:
        node.check_due = began + CHECK_INTERVAL_S
