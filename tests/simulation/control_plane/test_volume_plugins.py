"""Only some nodes have a volume plugin. That limits the services that use it, and no others."""

import pytest
from swarm.v1.types_pb2 import MOUNT_TYPE_VOLUME, ServiceSpec

from orchestrator.core.store import Update, copy_of
from tests.support.simulations.control_plane.world import World, service_spec


def with_plugin(replicas: int) -> ServiceSpec:
    spec = service_spec(replicas)
    spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="uploads", target="/u").volume.spec.driver = "rclone"
    return spec


@pytest.mark.parametrize("order", [("files", "web"), ("web", "files")])
@pytest.mark.parametrize("holders", [set(), {"n2"}])
def test_a_service_does_not_get_the_suitable_nodes_of_another(order: tuple[str, str], holders: set[str]) -> None:
    world = World(1, nodes=3)
    for node_id in holders:
        node = copy_of(world.snapshot.nodes[node_id])
        node.description.volume_drivers.add(name="rclone", ready=True)
        world.commit("dispatcher", [Update(node)])
    specs, ids = {"files": with_plugin(3), "web": service_spec(3)}, {}
    for name in order:
        ids[name] = world.create_service(name, specs[name])
    world.run(30)
    placed = {name: {task.node_id for task in world.serving(id_)} for name, id_ in ids.items()}
    assert placed == {"files": holders, "web": {"n1", "n2", "n3"}}
