"""Chooses the number of replicas of a service that autoscales. Pure. `manager.autoscaler` measures and stores.

Each measurement gives a *recommendation*: the load of all tasks divided by the target for one task. If that is within
10 % of the current count, the current count is recommended. The service grows to the lower of the last two
recommendations, so one spike adds nothing. It shrinks to the highest recommendation of five minutes, so it does not
oscillate. If metrics are missing, the recommendation is at least the current count.

Recommendations are not stored. A new leader begins with the current count, so it waits five minutes before it shrinks a
service.
"""

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.modes import MAX_REPLICAS, current_replicas, is_autoscaled, most_replicas
from swarm.specs.storage.writers import keeps_data
from swarm.v1.types_pb2 import UPDATE_STATE_UPDATING, Service, Task

from orchestrator.core.queries.pods import revision_with_listed_sidecars, sidecars_of
from orchestrator.core.queries.update_status import IN_PROGRESS, is_paused
from orchestrator.core.scheduler.deadlocks import is_blocked_only_by_revision
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.states import is_ended, is_serving, is_unplaceable, is_wanted
from orchestrator.stacks.states import has_outcome

INTERVAL = 10.0  # seconds between two measurements
REQUEST_WINDOW = 30.0  # seconds; proxies count in steps of five
TOLERANCE = 0.1
SCALE_DOWN_WINDOW = 300.0  # seconds for which all recommendations must be lower, before a service shrinks
WARM_UP = 30.0  # seconds; many programs use much CPU time when they start


class ExpressionValue(NamedTuple):
    """The value of a service's autoscaling expression."""

    expr: str
    value: float
    is_complete: bool  # Prometheus reads all tasks that export its metrics


@dataclass(frozen=True)
class Load:
    """The measured load of a service's tasks, by task id. A task that could not be measured has no entry."""

    cpus: Mapping[str, float] = field(default_factory=dict)
    requests: Mapping[str, float] = field(default_factory=dict)  # a second; also of tasks that have stopped
    has_all_requests: bool = False  # every proxy has answered for the whole window
    total: ExpressionValue | None = None


class ReplicaRecommendation(NamedTuple):
    at: float  # monotonic time
    replicas: int
    reason: str = ""


def may_scale(snapshot: Snapshot, service: Service) -> bool:
    """Whether autoscaling may change the service's number of replicas now.

    Autoscaling pauses during an update, whose extra tasks would distort the metrics. It resumes once the update has replaced
    all tasks and only watches whether an alert of the stack fires. Otherwise a queue could grow for lack of replicas, and
    its alert would fail a good version."""
    if not is_autoscaled(service.spec) or service.removing or service.stopped:
        return False
    status = service.update_status
    if status.state == UPDATE_STATE_UPDATING and status.alert_watch.HasField("replaced_at"):
        return True
    return not any(
        _is_updating_or_awaiting_dependency(each) or is_paused(each)
        for each in (service, *sidecars_of(snapshot, service.id))
    )


def _is_updating_or_awaiting_dependency(service: Service) -> bool:
    return service.waiting or service.update_status.state in IN_PROGRESS


def services_in_same_rollout(snapshot: Snapshot, service: Service) -> list[Service]:
    """The services that are being deployed together with this one. Empty if no deployment is in progress.

    During a release of the service's stack, these are all services of the stack. During an update of the service or a
    sidecar, they are the service and its sidecars."""
    stack, pod = service.spec.labels.get(STACK_LABEL, ""), [service, *sidecars_of(snapshot, service.id)]
    if not all(map(has_outcome, snapshot.releases.named(stack))):
        return list(snapshot.services.in_stack(stack))
    return pod if any(map(_is_updating_or_awaiting_dependency, pod)) else []


def scale_down_for_update(snapshot: Snapshot, service: Service) -> list[Change]:
    """Lowers the replica count of an autoscaled service if the replicas above its minimum block a deployment.

    The deployment is an update of the service or a release of its stack. Replicas that fit no node are dropped, because the
    deployment would wait for them. If there are none, one replica is dropped if a pending task of the deployment needs the
    resources that the replicas reserve."""
    if not _is_above_minimum_replicas(service) or not (released := services_in_same_rollout(snapshot, service)):
        return []
    tasks = [each for each in snapshot.tasks.of_service(service.id) if not each.canary and not is_ended(each)]
    wanted, changed = list(filter(is_wanted, tasks)), copy_of(service)
    placed = {task.slot for task in wanted if not is_unplaceable(task)}
    if any(task.slot not in placed for task in wanted):
        drops_highest = service.spec.ordered or keeps_data(service.spec.task)
        changed.scaling.replicas = max(placed, default=0) if drops_highest else len(placed)
        changed.scaling.reason = "replicas that no node can run were removed, because they would block an update"
    elif all(task.slot in placed for task in tasks) and any(
        _do_tasks_block_placement(snapshot, wanted, each) for each in released
    ):
        changed.scaling.replicas = current_replicas(service) - 1
        changed.scaling.reason = "one replica is removed to free its reserved resources for an update"
    return [Update(changed)] if current_replicas(changed) < current_replicas(service) else []


def _is_above_minimum_replicas(service: Service) -> bool:
    return current_replicas(service) > service.spec.mode.replicated.replicas


def _do_tasks_block_placement(snapshot: Snapshot, tasks: Sequence[Task], other: Service) -> bool:
    """Whether a task of the service `other` fits no node only because of the resources that `tasks` hold."""
    places = {(task.node_id, task.revision_id) for task in tasks if task.node_id in snapshot.nodes}
    for task in snapshot.tasks.of_service(other.id):
        if not (is_wanted(task) and is_unplaceable(task)) or (task.opens_slot and _is_above_minimum_replicas(other)):
            continue
        spec = (revision_with_listed_sidecars(snapshot, task) or other).spec.task
        if any(
            is_blocked_only_by_revision(snapshot, task, spec, snapshot.nodes[node], revision)
            for node, revision in places
        ):
            return True
    return False


def tasks_to_measure(snapshot: Snapshot, service: Service) -> list[Task]:
    return [task for task in snapshot.tasks_except_on_silent_nodes(service.id) if is_serving(task) and not task.canary]


def recommend_replicas(
    snapshot: Snapshot, service: Service, load: Load, now: float, at: float
) -> ReplicaRecommendation:
    """The number of replicas that the load calls for, with the reason.

    `now` is the wall-clock time, and `at` the monotonic one."""
    current, wishes = current_replicas(service), []
    for needed, is_complete, reason in _replicas_needed_per_metric(snapshot, service, load, now):
        replicas = current if abs(needed - current) <= TOLERANCE * current else math.ceil(round(needed, 6))
        wishes.append(ReplicaRecommendation(at, replicas if is_complete else max(replicas, current), reason))
    return max(wishes, key=lambda wish: wish.replicas)


def _replicas_needed_per_metric(
    snapshot: Snapshot, service: Service, load: Load, now: float
) -> Iterator[tuple[float, bool, str]]:
    """Yields one tuple for each autoscaling target: the tasks needed, whether all metrics are there, and the reason."""
    settings, tasks = service.spec.autoscale, tasks_to_measure(snapshot, service)
    if target := settings.nano_cpus / 1e9:
        known = [task for task in tasks if task.id in load.cpus]
        warm = (task for task in known if now - seconds_of(task.status.recorded_at) >= WARM_UP)
        highest = max([target, *(load.cpus[task.id] for task in warm)])
        used = sum(min(load.cpus[task.id], highest) for task in known)
        yield used / target, 0 < len(known) == len(tasks), f"{used:.2f} CPUs in use, at a target of {target:g} per task"
    if settings.requests:
        canaries = {task.id for task in snapshot.tasks.of_service(service.id) if task.canary}
        rate = sum(each for id_, each in load.requests.items() if id_ not in canaries)
        reason = f"{rate:.0f} requests a second, at a target of {settings.requests} per task"
        yield rate / settings.requests, load.has_all_requests and bool(tasks and service.spec.routes), reason
    if settings.expr:
        value, is_complete = (load.total.value, load.total.is_complete) if load.total else (0.0, False)
        needed = min(value / settings.target, MAX_REPLICAS)  # the quotient may be infinite
        yield (
            needed,
            is_complete,
            f"the autoscaling expression yields {value:g}, at a target of {settings.target:g} per task",
        )


def recent_recommendations(
    service: Service, earlier: Sequence[ReplicaRecommendation], wish: ReplicaRecommendation
) -> list[ReplicaRecommendation]:
    """The `earlier` recommendations of the last `SCALE_DOWN_WINDOW` seconds, oldest first, followed by the new one, `wish`.

    If no earlier recommendation is that recent, the list begins with one for the current replica count."""
    recent = [each for each in earlier if wish.at - each.at <= SCALE_DOWN_WINDOW]
    return [*(recent or [ReplicaRecommendation(wish.at, current_replicas(service))]), wish]


def plan_replica_count_change(service: Service, wishes: Sequence[ReplicaRecommendation]) -> list[Change]:
    """The change that sets the number of replicas from the recent recommendations. Empty if the count stays."""
    current = current_replicas(service)
    chosen = min(reversed(wishes[-2:]), key=lambda wish: wish.replicas)
    if chosen.replicas <= current:
        chosen = max(reversed(wishes), key=lambda wish: wish.replicas)
        if chosen.replicas >= current or not chosen.reason:
            return []
    changed = copy_of(service)
    changed.scaling.replicas = min(chosen.replicas, most_replicas(service.spec))
    changed.scaling.reason = chosen.reason
    return [Update(changed)] if current_replicas(changed) != current else []
