"""Removes the one-off jobs that `service run` has created, if their clients went away without removing them.

The managers need not watch the client: the task's node notices that the client is gone, and stops the task. So the
job's command keeps running even while the swarm has no leader."""

from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import TASK_STATE_ASSIGNED, Service

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_ended

KEPT_FOR = 30.0  # seconds in which the client can read why its task has exited, or has no node


def one_off_removal_time(snapshot: Snapshot, service: Service) -> float | None:
    """The wall-clock time at which to remove a job that `service run` has created.

    None while its command may run, and for all other services."""
    if not service.spec.task.HasField("one_off"):
        return None
    tasks = list(snapshot.tasks.of_service(service.id))
    times = [task.status.recorded_at for task in tasks if is_ended(task)]
    times += [task.meta.created_at for task in tasks if task.status.state < TASK_STATE_ASSIGNED]
    return min((seconds_of(time) + KEPT_FOR for time in times if time.seconds), default=None)
