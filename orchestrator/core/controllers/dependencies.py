"""Decides whether a service must still wait for its dependencies (`depends_on`) before its new tasks start.

Only tasks of a dependency's current revision are considered. So if several services are updated together, they start in
order. After a condition was met once, the service no longer waits, even if the dependency fails later.
"""

from collections.abc import Callable, Mapping

from swarm.basics.clock import seconds_of
from swarm.specs.manifests import phases_of
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import (
    DEPENDENCY_CONDITION_COMPLETED,
    DEPENDENCY_CONDITION_HEALTHY,
    DEPENDENCY_CONDITION_STARTED,
    TASK_STATE_COMPLETE,
    TASK_STATE_RUNNING,
    TASK_STATE_STARTING,
    DependencyCondition,
    Service,
    ServiceDependency,
    Task,
)

from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.service_view import ServiceState
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.update_status import is_automatic_rollback, is_paused
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_healthy, running_since

HOOK_TIMEOUT = 30.0  # seconds in which no task of a workload becomes ready
HOOK_POLL = 2.0  # seconds

_IS_MET: Mapping[DependencyCondition.ValueType, Callable[[Task], bool]] = {
    DEPENDENCY_CONDITION_STARTED: lambda task: task.status.state in (TASK_STATE_RUNNING, TASK_STATE_COMPLETE),
    DEPENDENCY_CONDITION_HEALTHY: is_healthy,
    DEPENDENCY_CONDITION_COMPLETED: lambda task: task.status.state == TASK_STATE_COMPLETE,
}
_CONDITION_WORDS = {
    DEPENDENCY_CONDITION_STARTED: "has started",
    DEPENDENCY_CONDITION_HEALTHY: "is healthy",
    DEPENDENCY_CONDITION_COMPLETED: "has completed",
}


def unmet_dependency(snapshot: Snapshot, service: Service, now: float) -> ServiceDependency | None:
    """The first dependency that the service still waits for. Ignores removed services. `now` is the wall-clock time."""
    for dependency in service.spec.depends_on:
        other = snapshot.services.by_name(dependency.service)
        if other is main_service_of(snapshot, service.id):
            continue  # in a pod, the agent lets each sidecar wait for its own partner
        met = _IS_MET[dependency.condition or DEPENDENCY_CONDITION_STARTED]
        if met is _IS_MET[DEPENDENCY_CONDITION_STARTED] and dependency.service == partner_of(service.spec.task):
            met = _has_started_process  # the partner's checks may need its sidecar
        if other is None:
            continue
        if is_helm_post_hook(service) and not is_job(other.spec):
            if not _may_helm_hook_stop_waiting_for(snapshot, other, now):
                return dependency
        elif not _does_dependency_meet_condition(snapshot, other, met, now):
            return dependency
    return None


def awaited_dependency(snapshot: Snapshot, service: Service, now: float) -> Service | None:
    """The dependency that this service is waiting for. None if it waits for none."""
    dependency = unmet_dependency(snapshot, service, now) if service.waiting and not service.removing else None
    return snapshot.services.by_name(dependency.service) if dependency else None


def is_helm_post_hook(service: Service) -> bool:
    """Whether the service is a Helm `post-` hook, which runs after the chart's other services.

    The hook stops waiting for an unhealthy service if no task of that service has started for about HOOK_TIMEOUT seconds. No
    event marks that moment, so callers must poll."""
    return any(phase.startswith("post-") for phase in phases_of(service.spec))


def _may_helm_hook_stop_waiting_for(snapshot: Snapshot, workload: Service, now: float) -> bool:
    """Whether a Helm hook may stop waiting for the service `workload`, because that is healthy or makes no progress.

    The hook must not wait for ever, because the workload may become ready only after the hook has run."""
    if workload.waiting or is_paused(workload) or is_automatic_rollback(workload):
        return False
    starts = map(running_since, snapshot.tasks.of_service(workload.id))
    progress = max([seconds_of(workload.meta.updated_at), *starts])
    timeout = HOOK_TIMEOUT + seconds_of(workload.spec.task.container.readiness.delay)
    return now >= progress + timeout or _does_dependency_meet_condition(snapshot, workload, is_healthy, now)


def describe_dependency_condition(dependency: ServiceDependency) -> str:
    """Describes the condition, for example `db is healthy`."""
    return f"{dependency.service} {_CONDITION_WORDS[dependency.condition or DEPENDENCY_CONDITION_STARTED]}"


def _has_started_process(task: Task) -> bool:
    return TASK_STATE_STARTING <= task.status.state <= TASK_STATE_COMPLETE


def _does_dependency_meet_condition(
    snapshot: Snapshot, other: Service, met: Callable[[Task], bool], now: float
) -> bool:
    """Whether the dependency `other` has all its desired tasks, and each has the current spec and satisfies `met`."""
    revision = snapshot.revisions.get(other.revision_id)
    if revision is None or other.waiting or other.stopped:
        return False
    state = ServiceState(snapshot, other, revision, now)
    slots, mode = state.slots(), mode_of(other)
    awaited = mode.awaited_slots(state, slots)
    arrived = [
        slot
        for slot in (slots if awaited is None else awaited)
        if any(met(task) and not state.is_outdated(task) for task in slot.tasks)
    ]
    return len(arrived) >= mode.desired_task_count(snapshot, other)
