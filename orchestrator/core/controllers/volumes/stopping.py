"""Decides in which order the tasks of a moving volume stop, and how long they may take. Pure.

A worker may need minutes to finish its job. So services with long grace periods stop first, the longest one first, while the
others keep serving and the volume is still copied. Databases never stop early, because other services need them.
"""

from collections.abc import Iterator, Sequence

from swarm.specs.containers.stopping import DEFAULT_GRACE_PERIOD, grace_period
from swarm.v1.types_pb2 import TASK_STATE_ASSIGNED, Task, Volume

from orchestrator.core.services.databases import may_convert_data
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended
from orchestrator.core.volumes.primary_nodes import volumes_with_primary

CLEAN_UP = 10.0  # seconds that a stop may take beyond its grace periods


def services_to_stop_first(snapshot: Snapshot, volumes: Sequence[Volume]) -> list[str]:
    """The ids of the services that must stop ahead of the others, because their grace periods are longer.

    Empty if all remaining tasks can stop together. `volumes` must be moving together, from the same node."""
    turns: dict[str, float] = {}
    for task in _tasks_using_volumes(snapshot, volumes):
        if not task.partner_id:  # a sidecar stops with its pod
            grace = 0.0 if _may_be_needed_by_others(snapshot, task) else _grace_period_of(snapshot, task)
            turns[task.service_id] = max(turns.get(task.service_id, DEFAULT_GRACE_PERIOD), grace)
    if len(set(turns.values())) < 2:
        return []
    longest = {service_id for service_id, grace in turns.items() if grace == max(turns.values())}
    return sorted(longest.union(*(volume.home.stopping_first for volume in volumes)))


def max_seconds_to_stop(snapshot: Snapshot, volume: Volume) -> float:
    """The longest time in seconds that the volume's remaining tasks may take to stop.

    A task gets its grace period twice: once for its connections to close, and once for its process to exit."""
    return CLEAN_UP + 2 * max(
        (_grace_period_of(snapshot, task) for task in _tasks_using_volumes(snapshot, [volume])), default=0.0
    )


def _tasks_using_volumes(snapshot: Snapshot, volumes: Sequence[Volume]) -> Iterator[Task]:
    """The assigned tasks on the volumes' primary node that mount one of the volumes and have not exited."""
    ids = {volume.id for volume in volumes}
    for task in snapshot.tasks.on_node(volumes[0].home.node_id):
        revision = snapshot.revisions.get(task.revision_id)
        if revision is not None and task.status.state >= TASK_STATE_ASSIGNED and not is_ended(task):
            used = volumes_with_primary(snapshot, revision.spec.task, task.service_name, task.slot)
            if any(volume.id in ids for volume in used):
                yield task


def _may_be_needed_by_others(snapshot: Snapshot, task: Task) -> bool:
    """Whether other services may need the task while they stop: it accepts connections, and may be a database."""
    service = snapshot.services.get(task.service_id)
    return service is not None and bool(task.status.open_ports) and may_convert_data(snapshot, service)


def _grace_period_of(snapshot: Snapshot, task: Task) -> float:
    return grace_period(snapshot.revisions[task.revision_id].spec.task.container)
