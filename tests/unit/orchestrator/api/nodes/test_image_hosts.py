"""Which node builds and receives the images of each platform."""

from typing import Any

from swarm.v1 import types_pb2 as types
from swarm.v1.image_uploads_pb2 import ListImageHostsRequest

from orchestrator.api.nodes.image_hosts import build_host, image_hosts


def node(number: int, architecture: str, *, down: bool = False, drained: bool = False) -> types.Node:
    made = types.Node(id=f"n{number}", number=number, description={"os": "linux", "architecture": architecture})
    made.status.state = types.NODE_STATE_DOWN if down else types.NODE_STATE_READY
    made.spec.availability = types.AVAILABILITY_DRAIN if drained else types.AVAILABILITY_ACTIVE
    return made


def hosts(*nodes: types.Node, **request: Any) -> dict[str, tuple[str, bool]]:
    found = image_hosts(nodes, ListImageHostsRequest(**request)).hosts
    return {host.platform.architecture: (host.node_id, host.needed) for host in found}


def test_each_platform_has_its_first_ready_node() -> None:
    nodes = node(1, "amd64", down=True), node(2, "x86_64"), node(3, "amd64"), node(4, "arm64", down=True), node(5, "")
    assert hosts(*nodes) == {"amd64": ("n2", True), "arm64": ("", True)}


def test_the_callers_own_node_serves_even_if_it_is_drained() -> None:
    nodes = node(1, "amd64"), node(2, "amd64", drained=True), node(3, "arm64", drained=True)
    assert hosts(*nodes, preferred_node_id="n2") == {"amd64": ("n2", True), "arm64": ("", False)}


def test_a_deployment_prefers_a_builder_with_free_memory() -> None:
    nodes = node(1, "amd64"), node(2, "amd64"), node(3, "amd64")
    for each, shortage in zip(nodes, (3, 1, 2), strict=True):
        each.description.memory_shortage = shortage
    assert hosts(*nodes) == {"amd64": ("n2", True)}
    assert build_host(nodes).id == "n1", "the images of earlier calls are there"


def test_a_platform_is_needed_if_any_of_the_services_can_run_there() -> None:
    nodes = node(1, "amd64"), node(2, "arm64"), node(3, "riscv64")
    placements = [{"constraints": ["node.id==n1"]}, {"constraints": ["node.platform.arch==aarch64"]}]
    found = hosts(*nodes, placements=placements)
    assert [architecture for architecture, (_, needed) in found.items() if needed] == ["amd64", "arm64"]
