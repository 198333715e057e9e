"""Chooses the unresponsive nodes that a manager probes (`swarm.rpc.silence`), and turns the result into advice."""

from swarm.basics.names import AGENT_PORT
from swarm.network.addresses import join_address
from swarm.rpc.silence import SilenceCause
from swarm.rules.task_causes import has_left, is_out_of_service
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Node


def address_to_probe(node: Node) -> str:
    """The HOST:PORT at which a manager probes an unresponsive node.

    Empty if the node is behind NAT, has left the swarm, or has no known address."""
    if node.behind_nat or has_left(node) or not node.description.address:
        return ""
    return join_address(node.description.address, node.description.agent_port or AGENT_PORT)


def is_down_without_heartbeats(node: Node) -> bool:
    """Whether the node is down and sends no heartbeats. False if it is marked down only for a faulty disk or tunnel.

    Also true after an announced shutdown, because the host may since have booted with a wrong date."""
    return node.status.state == NODE_STATE_DOWN and not is_out_of_service(node)


def advice_from_probe_result(silence: SilenceCause) -> str:
    return ": ".join(silence.explained("that host", "this manager"))
