"""Says at which address a node's overlay tunnels (VXLAN or WireGuard) end, and which networks they can carry."""

from swarm.v1.types_pb2 import Node

TUNNEL_SETTLE_TIME = 30.0  # seconds after a node's return in which all agents have tried it again


def tunnel_address(node: Node) -> str:
    return node.description.data_path_address or node.description.address


def has_ipv6_tunnel(node: Node) -> bool:
    """Whether the node's tunnels end at an IPv6 address. Such a node can use only encrypted networks."""
    return ":" in tunnel_address(node)


def has_wireguard_keys(node: Node) -> bool:
    """Whether the node has reported its WireGuard keys."""
    return bool(node.description.mesh.peer.keys)
