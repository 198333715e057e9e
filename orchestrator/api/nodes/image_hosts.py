"""Chooses the nodes that build and receive images. Pure.

The choice stays the same while the node is ready and has room. So its layers and its build cache speed up later builds and
pushes, and an image that was built is there when it is pushed.

A deployment asks once, and then names that node in each call. So it can prefer one with free memory. Other calls cannot: a
build may itself fill its node, and the next call would then miss its image. With several platforms, each build asks again.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import DISK_FULL
from swarm.specs.images.platforms import architecture_of, runs_on
from swarm.specs.scheduling.constraints import parse_constraint
from swarm.v1 import types_pb2 as types
from swarm.v1.image_uploads_pb2 import ImageHost, ListImageHostsRequest, ListImageHostsResponse

from orchestrator.core.store.tables import node_name


def build_host(nodes: Iterable[types.Node]) -> types.Node:
    """The node for image calls of remote users that name none. Raises FailedPrecondition."""
    node = _best(nodes)
    if node is None:
        raise FailedPrecondition("no node can build images: none is ready, active and has room on its disk")
    return node


def image_hosts(nodes: Iterable[types.Node], request: ListImageHostsRequest) -> ListImageHostsResponse:
    """One node for each platform. Raises InvalidArgument if a constraint is malformed."""
    by_platform: dict[tuple[str, str], list[types.Node]] = defaultdict(list)
    for node in nodes:
        if node.description.architecture:  # unknown until the node's first session
            by_platform[node.description.os or "linux", architecture_of(node.description.architecture)].append(node)
    response = ListImageHostsResponse()
    for (system, architecture), members in sorted(by_platform.items()):
        host = ImageHost(platform=types.Platform(os=system, architecture=architecture))
        host.needed = any(_is_active(node) and _meets(node, request.placements) for node in members)
        if (best := _best(members, request.preferred_node_id, by_memory=len(by_platform) == 1)) is not None:
            host.node_id, host.node_name = best.id, node_name(best)
        response.hosts.append(host)
    return response


def _best(nodes: Iterable[types.Node], preferred_id: str = "", *, by_memory: bool = False) -> types.Node | None:
    """The preferred node, even if it takes no tasks. Else a worker rather than a manager."""
    fitting = [
        node
        for node in nodes
        if node.status.state == types.NODE_STATE_READY
        and (_is_active(node) or node.id == preferred_id)
        and not any(problem.kind == DISK_FULL for problem in node.description.problems)
    ]

    def rank(node: types.Node) -> tuple[bool, int, bool, int, str]:
        shortage = node.description.memory_shortage if by_memory else 0
        return node.id != preferred_id, shortage, node.role == types.NODE_ROLE_MANAGER, node.number, node.id

    return min(fitting, key=rank, default=None)


def _is_active(node: types.Node) -> bool:
    return node.spec.availability in (types.AVAILABILITY_UNSPECIFIED, types.AVAILABILITY_ACTIVE)


def _meets(node: types.Node, placements: Sequence[types.Placement]) -> bool:
    return not placements or any(
        runs_on(placement.platforms, node.description)
        and all(parse_constraint(text).allows(node) for text in placement.constraints)
        for placement in placements
    )
