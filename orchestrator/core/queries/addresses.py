"""What the store knows about changed addresses of nodes."""

from swarm.basics.names import ADDRESS_LOST
from swarm.rules.task_causes import takes_calls
from swarm.v1.types_pb2 import HostProblem, Node


def lost_address(node: Node) -> HostProblem | None:
    """The report of a connected node that its host no longer has its address. That explains all its closed paths."""
    reported = node.description.problems if takes_calls(node) else ()
    return next((each for each in reported if each.kind == ADDRESS_LOST), None)
