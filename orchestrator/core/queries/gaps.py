"""Says how long moves and clones wait for a node that may only be in a gap of the network. Pure."""

from swarm.basics.clock import seconds_of
from swarm.rpc.keepalive import GAP_TIMEOUT
from swarm.rules.task_causes import is_silent
from swarm.v1.types_pb2 import Node


def gap_ends(node: Node | None, now: float, timeout: float = GAP_TIMEOUT) -> float | None:
    """The wall-clock time until which a silent node is awaited. None if it is not silent, or has been for `timeout` seconds."""
    if node is None or not is_silent(node):
        return None
    since = seconds_of(node.status.since)
    return since + timeout if abs(now - since) < timeout else None  # it is in the future if a clock was wrong
