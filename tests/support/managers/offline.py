"""The managers of a stopped swarm, and the request that leaves only one of them."""

from swarm.v1 import types_pb2 as types

from orchestrator.core.identity.membership import new_node
from orchestrator.manager.offline import Cut

NOW = 1_700_000_000.0


def manager(node_id: str, number: int, role: types.NodeRole.ValueType = types.NODE_ROLE_MANAGER) -> types.Node:
    return new_node(
        node_id=node_id,
        number=number,
        role=role,
        hostname=node_id,
        address=f"192.0.2.{number}:2378",
        availability=types.AVAILABILITY_ACTIVE,
    )


def cut(node_id: str, number: int) -> Cut:
    return Cut("request", node_id, node_id, f"192.0.2.{number}:2378")
