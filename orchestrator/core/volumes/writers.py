"""Keeps a new task from writing to a volume while the task that it replaces is still stopping."""

from collections.abc import Iterable, Sequence
from functools import cached_property

from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import written_paths
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import (
    DATA_ROLE_DATABASE,
    NODE_STATE_READY,
    TASK_STATE_ASSIGNED,
    TASK_STATE_RUNNING,
    ServiceSpec,
    Task,
    TaskSpec,
)

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_confirmed_stopped, is_wanted
from orchestrator.core.store.task_table import slot_key


def mounted_volume_names_of_slot(task: TaskSpec, service: str, slot: int) -> set[str]:
    """The names of the volumes that a task of this service and slot mounts, whether they are local or not."""
    return {in_slot(mount.source, service, slot) for mount in volume_mounts(task)}


def _volumes_and_host_paths(spec: TaskSpec, task: Task, *, is_database: bool) -> set[str]:
    """The names of the task's volumes, and the host paths of its bind mounts that hold data."""
    return mounted_volume_names_of_slot(spec, task.service_name, task.slot) | written_paths(
        ServiceSpec(task=spec), is_database=is_database
    )


class StoppingWriters:
    """Finds the tasks of one snapshot that should stop but may still write. Tasks on nodes that are not ready are ignored."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot

    def why_task_must_wait(self, task: Task, spec: TaskSpec) -> str:
        """Why the task must wait for a stopping task with the same volume or host path. Empty if it need not wait.

        The stopping task may belong to the same slot or to a removed service. A task whose desired state is not yet
        RUNNING ignores those of its own slot, because it starts only after they have stopped."""
        names = _volumes_and_host_paths(spec, task, is_database=task.role == DATA_ROLE_DATABASE)
        in_its_slot = self._snapshot.tasks.in_slot(task.service_id, slot_key(task))
        own = (
            self._stopping_tasks_and_their_mounts(in_its_slot)
            if names and task.desired_state == TASK_STATE_RUNNING
            else ()
        )
        if names:
            for old, used in (*own, *self._stopping_tasks_of_removed_services):
                if names & used:
                    return f"waits for its old task on {self._snapshot.nodes.name_of(old.node_id)} to stop"
        return ""

    @cached_property
    def _stopping_tasks_of_removed_services(self) -> Sequence[tuple[Task, set[str]]]:
        snapshot = self._snapshot
        kept = {service.id for service in snapshot.services if not service.removing}
        removed = sorted(set(snapshot.tasks.service_ids()) - kept)
        return [
            each
            for id_ in removed
            for each in self._stopping_tasks_and_their_mounts(snapshot.tasks.of_service(id_), removed=True)
        ]

    def _stopping_tasks_and_their_mounts(
        self, tasks: Iterable[Task], *, removed: bool = False
    ) -> list[tuple[Task, set[str]]]:
        found = []
        for task in sorted(tasks, key=lambda task: task.id):
            node, revision = self._snapshot.nodes.get(task.node_id), self._snapshot.revisions.get(task.revision_id)
            may_run = task.status.state >= TASK_STATE_ASSIGNED and not is_confirmed_stopped(task)
            is_up = node is not None and node.status.state == NODE_STATE_READY
            if may_run and is_up and revision is not None and (removed or not is_wanted(task)):
                found.append((task, _volumes_and_host_paths(revision.spec.task, task, is_database=True)))
        return found
