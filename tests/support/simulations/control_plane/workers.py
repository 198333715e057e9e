"""A world with workers that use their whole grace period."""

from collections.abc import Callable

from swarm.basics.clock import duration
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.progress import RolloutProgress, measure_rollout
from orchestrator.core.store.states import is_wanted
from tests.support.simulations.control_plane.specs import image
from tests.support.simulations.control_plane.world import Agent, World, service_spec

GRACE = 900.0
type Setting = Callable[[types.ServiceSpec], object]


class Workers(World):
    """One service, whose containers exit only at the end of their grace period."""

    def __init__(self, setting: Setting = lambda _: None, replicas: int = 1, nodes: int = 4) -> None:
        super().__init__(1, nodes=nodes)
        self._exits_at: dict[str, float] = {}
        spec = service_spec(replicas)
        spec.update.order = spec.rollback.order = types.UPDATE_ORDER_START_FIRST
        spec.update.monitor.CopyFrom(duration(2))
        spec.task.container.stop_grace_period.CopyFrom(duration(GRACE))
        setting(spec)
        self.id = self.create_service("worker", spec)
        self.run(10)

    def agent_step(self, agent: Agent, task_id: str) -> None:
        if task_id in agent.running and not is_wanted(self.snapshot.tasks[task_id]):
            left = self._exits_at.setdefault(task_id, self.now + GRACE) - self.now
            if left > 0.001:
                self.after(left, lambda: self.agent_step(agent, task_id))
                return
        super().agent_step(agent, task_id)

    def report(self, agent: Agent, task_id: str, status: types.TaskStatus) -> None:
        if status.state == types.TASK_STATE_READY:
            status.cause = types.TASK_CAUSE_PREPARED
        super().report(agent, task_id, status)

    def release(self, name: str) -> None:
        self.update_service(self.id, image(name))
        self.run(20)

    def crash_worker(self) -> None:
        (task,) = self.serving(self.id)
        self.container_ends(self.agents[task.node_id], task.id)
        self.run(20)

    def drain_worker(self) -> None:
        self.set_availability(self.serving(self.id)[-1].node_id, types.AVAILABILITY_DRAIN)
        self.run(20)

    def images(self) -> list[str]:
        return [self.snapshot.revisions[each.revision_id].spec.task.container.image for each in self.serving(self.id)]

    def progress(self) -> RolloutProgress:
        service = self.snapshot.services[self.id]
        return measure_rollout(self.snapshot, service, service.update_status, self.now)


def stop_first(spec: types.ServiceSpec) -> None:
    spec.update.order = spec.rollback.order = types.UPDATE_ORDER_STOP_FIRST


def with_data(spec: types.ServiceSpec) -> None:
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv/files", target="/files")
