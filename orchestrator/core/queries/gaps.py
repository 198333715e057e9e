"""Says how long to wait for a node whose heartbeats have stopped, because its network may be down only briefly. Pure.

Moves of volumes and clones of stacks wait this long before they give up.
"""

from swarm.basics.clock import seconds_of
from swarm.rpc.keepalive import GAP_TIMEOUT
from swarm.rules.task_causes import is_silent
from swarm.v1.types_pb2 import Node


def silence_deadline(node: Node | None, now: float, timeout: float = GAP_TIMEOUT) -> float | None:
    """The wall-clock time until which to wait for a node that is down because its heartbeats stopped.

    None if there is no reason to wait: the node is up, is down for another reason, or has been down for `timeout` seconds."""
    if node is None or not is_silent(node):
        return None
    since = seconds_of(node.status.since)
    return since + timeout if abs(now - since) < timeout else None  # it is in the future if a clock was wrong
