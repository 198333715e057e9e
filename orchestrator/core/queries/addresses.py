"""Finds a node's report that its host has lost the IP address at which the other nodes know it."""

from swarm.basics.names import ADDRESS_LOST
from swarm.rules.task_causes import takes_calls
from swarm.v1.types_pb2 import HostProblem, Node


def find_lost_address_problem(node: Node) -> HostProblem | None:
    """The problem in which a connected node reports that its host no longer has its advertised IP address, or None.

    This problem explains why other nodes cannot reach the node."""
    reported = node.description.problems if takes_calls(node) else ()
    return next((each for each in reported if each.kind == ADDRESS_LOST), None)
