"""A world with a replicated database."""

from swarm.v1 import types_pb2 as types

from orchestrator.core.store import copy_of
from orchestrator.core.store.states import is_serving
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.world import World, service_spec


class Members(World):
    """A service `db` with one member and one volume on each of three nodes."""

    def __init__(self, seed: int = 1) -> None:
        super().__init__(seed, nodes=3)
        self.starts_hang = False
        spec = service_spec(3)
        spec.task.placement.max_replicas_per_node = 1
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="db-{{.Task.Slot}}", target="/data")
        self.db = self.create_service("db", spec)
        self.run(60)

    def _advance(self, agent, task, following) -> None:
        if following != types.TASK_STATE_RUNNING or not self.starts_hang:
            super()._advance(agent, task, following)

    def set_ready(self, task: types.Task, is_ready: bool) -> None:
        status = copy_of(task).status
        if not is_ready:
            status.health, status.cause = types.HEALTH_STATE_UNHEALTHY, types.TASK_CAUSE_NOT_READY
            status.message = "not ready: no primary"
        self.report(self.agents[task.node_id], task.id, status)

    def ready(self) -> set[str]:
        return {task.id for task in self.tasks(self.db) if is_serving(task) and self.agents[task.node_id].reachable}

    def change(self, **fields: object) -> None:
        self.update_service(self.db, lambda spec: spec.MergeFrom(types.ServiceSpec(**fields)))

    def images(self) -> list[str]:
        revisions = [self.snapshot.revisions[self.snapshot.tasks[each].revision_id] for each in self.ready()]
        return sorted(revision.spec.task.container.image for revision in revisions)

    def lose(self, node_id: str) -> set[str]:
        """Returns the tasks that are left."""
        self.crash(node_id)
        self.run(30)
        return self.ready()

    def problems(self) -> dict[str, object]:
        return {each.kind: each for each in findings_of(self) if each.name == "db" and not each.note}
