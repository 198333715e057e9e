"""The swarm's settings for its proxies. Pure."""

from __future__ import annotations

from swarm.specs.constraints import parse_constraint
from swarm.v1.routes_pb2 import ProxySpec
from swarm.v1.types_pb2 import Node

PROXY_PORTS = (80, 443)  # TCP
DEFAULT_CONSTRAINTS = ("node.role==manager",)


def is_proxy_node(proxy: ProxySpec, node: Node) -> bool:
    """Whether the constraints select the node, whatever its state and availability."""
    return all(parse_constraint(text).allows(node) for text in proxy.constraints or DEFAULT_CONSTRAINTS)
