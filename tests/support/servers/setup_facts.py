"""What `swarm setup` finds on hosts and what the user asks for, as inputs for its plan."""

from dataclasses import replace
from ipaddress import ip_interface
from typing import Any

from swarm.v1 import types_pb2 as types

from orchestrator.servers.hosts import Address, Facts
from orchestrator.servers.setup.checks import JoinedSwarm
from orchestrator.servers.setup.wishes import Wish, parse_wish

NODE = types.Node(
    id="n1",
    spec=types.NodeSpec(desired_role=types.NODE_ROLE_MANAGER),
    description=types.NodeDescription(hostname="a", address="10.0.0.1"),
)
RUNNING = JoinedSwarm("26.1.1", "ours", [NODE])
MEMBER = {"version": "26.1.1", "state": "active", "node_id": "n1", "cluster_id": "ours", "role": "manager"}


def host(name: str, addresses: str = "eth0=10.0.0.2/24", **changes: Any) -> Facts:
    """The interface eth0 has the default route."""
    parsed = [(word.split("=")[0], ip_interface(word.split("=")[1])) for word in addresses.split()]
    own = [Address(one.ip, interface, (one.network,), interface == "eth0") for interface, one in parsed]
    return replace(Facts(name, name, "debian 12", "6.1.0-9", "amd64", True, 1 << 34, 0, {}, own, []), **changes)


def wish(text: str) -> Wish:
    return parse_wish(text, Wish())
