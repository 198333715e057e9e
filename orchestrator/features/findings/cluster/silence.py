"""Chooses the nodes whose silence a manager examines (`swarm.rpc.silence`), and words the result."""

from swarm.basics.names import AGENT_PORT
from swarm.network.addresses import join_address
from swarm.rpc.silence import SilenceCause
from swarm.rules.task_causes import has_left, is_out_of_service
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node


def address_to_examine(node: Node) -> str:
    """Where a manager probes a silent node. Empty if a manager cannot call the node directly, or must no longer."""
    if node.behind_nat or has_left(node) or not node.description.address:
        return ""
    return join_address(node.description.address, node.description.agent_port or AGENT_PORT)


def is_unheard(node: Node) -> bool:
    """Whether the node is down for an unknown reason.

    A shutdown counts too, because the host may have booted with a wrong date."""
    return node.status.state == NODE_STATE_DOWN and not is_out_of_service(node)


def advice_for(silence: SilenceCause) -> str:
    return ": ".join(silence.explained("that host", "this manager"))
