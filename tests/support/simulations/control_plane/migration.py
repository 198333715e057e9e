"""Takes a world back to feature level 10, and migrates it."""

from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.core.store import Update, copy_of
from orchestrator.manager.bootstrap import with_defaults
from orchestrator.manager.migration.requests import migrate_requests, stack_names
from orchestrator.manager.migration.settings import migrate_cluster
from orchestrator.manager.migration.statuses import migrate_statuses
from tests.support.simulations.control_plane.world import World


def drop_defaults(world: World) -> None:
    cluster = copy_of(world.snapshot.cluster)
    cluster.feature_level = 10
    for field, _ in with_defaults(ClusterSpec()).ListFields():
        cluster.spec.ClearField(field.name)
    world._api([Update(cluster)])


def migrate(world: World) -> None:
    world._api([*migrate_cluster(world.snapshot, world.now), *migrate_statuses(world.snapshot)])
    for name in stack_names(world.snapshot):
        world._api(migrate_requests(world.snapshot, name, world.now, world.new_id))
