"""A store that an earlier release has written, and its migration."""

from swarm.basics.ids import id_source
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create
from orchestrator.manager.migration.steps import Migration
from tests.support.managers.dispatcher_worlds import World


class OldSwarm(World):
    @property
    def cluster(self) -> types.Cluster:
        return self.store.snapshot().cluster

    def migration(self) -> Migration:
        """That of a manager that has just started."""
        return Migration(self.store, self.transactions, self.clock, id_source())


async def stored(*objects, level: int = 6, **spec) -> OldSwarm:
    swarm = OldSwarm()
    await swarm.commit(Create(types.Cluster(id="c", feature_level=level, spec=spec)), *map(Create, objects))
    return swarm
