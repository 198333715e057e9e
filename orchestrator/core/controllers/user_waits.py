"""Finds tasks that cannot start until a user makes a decision about a volume.

The user must choose among conflicting copies of the volume, or give up the data that was on a removed node. A command returns
instead of waiting for such a task. The task has not failed, so it causes no rollback of an update or release.
"""

from collections.abc import Iterable, Iterator

from swarm.v1.types_pb2 import Service, Task

from orchestrator.core import scheduler
from orchestrator.core.controllers.dependencies import unmet_dependency
from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.controllers.service_view import ServiceState
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.changes import key_of_change
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.waits import needs_user_decision


def find_task_awaiting_user(snapshot: Snapshot, services: Iterable[Service], now: float) -> Task | None:
    """A task that waits for a user, and without which one of these services cannot converge."""
    waiting = [
        task
        for service in _services_and_their_prerequisites(snapshot, services, now)
        for task in _tasks_awaiting_user(snapshot, service, now)
    ]
    if not waiting:
        return None
    # The last command may have ended the wait, and the scheduler has not seen that yet.
    outdated = {id_ for _, id_ in map(key_of_change, scheduler.step(snapshot, now).changes)}
    return next((task for task in waiting if task.id not in outdated), None)


def _services_and_their_prerequisites(snapshot: Snapshot, services: Iterable[Service], now: float) -> Iterator[Service]:
    """Yields these services and, recursively, the first unmet dependency of each and the main service of each sidecar."""
    left, seen = list(services), set()
    for service in left:  # the list grows
        if service.id not in seen:
            seen.add(service.id)
            missing = unmet_dependency(snapshot, service, now) if service.waiting else None
            left += filter(
                None, (main_service_of(snapshot, service.id), missing and snapshot.services.by_name(missing.service))
            )
            yield service


def _tasks_awaiting_user(snapshot: Snapshot, service: Service, now: float) -> list[Task]:
    """The service's tasks that cannot start until a user decides about their volumes.

    Only tasks that the service's rollout waits for are included, and none that an update is about to replace. Empty while
    the service is stopped or is about to scale down."""
    found = {
        task.id
        for task in snapshot.tasks.not_running_with_problems(service.id)
        if needs_user_decision(task) and is_live(task)
    }
    if not found or service.stopped or (revision := snapshot.revisions.get(service.revision_id)) is None:
        return []
    progress = measure_rollout(snapshot, service, service.update_status, now)
    if len(progress.pending) + len(progress.arrived) > mode_of(service).desired_task_count(snapshot, service):
        return []  # the controller is about to drop slots
    state = ServiceState(snapshot, service, revision, now)
    return [task for task in progress.pending if task.id in found and not state.is_outdated(task)]
