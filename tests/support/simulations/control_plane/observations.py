"""What tests read from a world: the images and numbers of serving tasks, and the state of an update or a drain."""

from collections import Counter

from swarm.v1.overview_pb2 import Maintenance
from swarm.v1.types_pb2 import UpdateStatus

from orchestrator.features.forecast.maintenance import maintenance_status_of
from tests.support.simulations.control_plane.forecasts import managers
from tests.support.simulations.control_plane.world import World


def current_images(world: World, service_id: str) -> Counter[str]:
    return Counter(
        world.snapshot.revisions[task.revision_id].spec.task.container.image for task in world.serving(service_id)
    )


def status(world: World, service_id: str) -> UpdateStatus:
    return world.snapshot.services[service_id].update_status


def fewest(world: World, service_id: str, seconds: float) -> int:
    """The lowest number of serving tasks while time passes."""
    least = len(world.serving(service_id))
    for _ in range(int(seconds / 0.02)):
        world.run(0.02)
        least = min(least, len({task.slot or task.node_id for task in world.serving(service_id)}))
    return least


def state(world: World, node_id: str) -> Maintenance:
    return maintenance_status_of(world.snapshot, world.snapshot.nodes[node_id], managers(), world.now)
