"""Passes or fails the new tasks of an update or canary by the 5xx responses that the proxies count for them. Pure.

New tasks fail if their rate is *clearly higher* than that of the old revisions, and if chance cannot explain the
difference. Both rates are measured over the same seconds, so errors that hit old and new tasks alike, as in an outage, fail
no task. If no old task is left, the old rate is that of the last minutes. `manager.judge` fetches the response counts from
the proxies and stores the verdicts.

A *routed* service, or *site*, is one with domains. A quiet site gets too few requests in the monitor period to rule out
chance. If many of them fail, the new tasks are *suspects*, and their verdict waits for more requests.

Proxies do not see the tasks of an application behind a routed service such as nginx, its *front* (frontend). These are
judged by the front's responses before and after they began to serve. The module `site_judging` also checks each update
against the 5xx rates of its whole stack.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.rules.traffic import MAX_WINDOW
from swarm.specs.scheduling.modes import canary_percent
from swarm.v1.traffic_pb2 import ServiceTraffic
from swarm.v1.types_pb2 import NODE_STATE_DOWN, UPDATE_STATE_UPDATING, Node, Service, Task

from orchestrator.core.controllers.canaries import canary_as_service
from orchestrator.core.controllers.error_rates import ENOUGH_REQUESTS, MIN_ERRORS, ErrorRate
from orchestrator.core.controllers.pace import VERDICT_TIMEOUT, awaits_error_rate_check, is_error_rate_measurable
from orchestrator.core.controllers.recovery import is_turned_off, recovered_from_restarts_at, stack_recovered_at
from orchestrator.core.controllers.service_view import ServiceState
from orchestrator.core.queries.stacks import services_in_same_stack, services_of
from orchestrator.core.services.site_watch import site_watch_of
from orchestrator.core.services.update_defaults import monitor_period
from orchestrator.core.store import Change, Snapshot, Update, copy_of
from orchestrator.core.store.states import is_serving

INTERVAL = 5.0  # seconds until the first check of a task, and between checks
RECENT = 2.0  # seconds; the newest requests within this period show whether a failure continues
BEFORE = 10.0  # seconds before the new tasks started, in which the old ones may have begun to fail
SUSPICIOUS = 0.25  # share of errors; one error in a handful of requests delays no update
EXTENSION = VERDICT_TIMEOUT - 2.0  # seconds that suspects are watched longer; the rest is for storing the verdict


@dataclass(frozen=True)
class TimeWindows[T]:
    """One value for each of four time windows that all end now: the window's length in seconds, or its responses."""

    recent: T
    during: T  # since the new tasks began to serve
    lately: T  # the same, plus BEFORE seconds
    remembered: T  # all that the proxies know


@dataclass(frozen=True)
class ErrorRateCheck:
    """The new tasks of one service whose 5xx rate is due to be checked, and the facts that the check needs."""

    service_id: str
    revision_id: str
    tasks: Sequence[Task]
    finished: frozenset[str]  # ids of those whose monitor period is over, and which have no verdict yet
    seconds: float  # since the first of them began to serve
    old_serve: bool  # whether tasks of other revisions get requests now
    is_sticky: bool
    has_share: bool  # false if the tasks get only requests that ask for them, which are unlike those of the old tasks
    front_id: str = ""
    rejected: frozenset[str] = frozenset()  # ids of revisions that failed this way and are gone; they set no standard
    extendable: frozenset[str] = frozenset()  # ids of the tasks whose verdict may still wait
    # If only sidecars changed: the ids of the revision's tasks that have the new sidecars.
    new_pods: frozenset[str] = frozenset()
    # The errors may have another cause, as when one of the `nodes_of_other_services_in_stack` does not respond.
    is_disturbed: bool = False

    @property
    def windows(self) -> TimeWindows[float]:
        during = min(max(1.0, self.seconds), MAX_WINDOW - BEFORE)
        return TimeWindows(min(RECENT, during), during, during + BEFORE, MAX_WINDOW)


def may_check_error_rate(service: Service) -> bool:
    """Whether the service has an update or a canary under way whose 5xx rate may be checked.

    The service must have routes or belong to a stack. A rollback is never checked."""
    if not (service.spec.routes or STACK_LABEL in service.spec.labels) or service.removing or service.stopped:
        return False
    return not service.canary.failure if service.HasField("canary") else _is_updating(service)


def _is_updating(service: Service) -> bool:
    return service.update_status.state == UPDATE_STATE_UPDATING


def due_error_rate_check(snapshot: Snapshot, service: Service, now: float) -> ErrorRateCheck | None:
    """The service's new tasks whose 5xx rate is due to be checked, or None if no task is due.

    The tasks of an update are checked during their monitor period, and those of a canary until the canary ends."""
    own = ServiceState(snapshot, service, snapshot.revisions[service.revision_id], now)
    state = canary_as_service(own) or own
    serving = [task for task in snapshot.tasks_except_on_silent_nodes(service.id) if is_serving(task)]
    monitor = monitor_period(service.spec.update)
    ages = {task.id: now - seconds_of(task.status.recorded_at) for task in serving}
    new, has_old_pods = _new_task_ids_and_has_old_sidecars(snapshot, service, state)
    due = [task for task in serving if task.id in new and ages[task.id] >= min(monitor, INTERVAL)]
    tasks = [task for task in due if is_error_rate_measurable(service, task) and _needs_error_rate_check(state, task)]
    if not tasks:
        return None
    old_serve = any(task.id not in new for task in serving) and canary_percent(service) < 100
    return ErrorRateCheck(
        service.id,
        state.revision.id,
        tasks,
        finished=frozenset(task.id for task in tasks if ages[task.id] >= monitor and not task.HasField("verdict")),
        seconds=max(ages[task.id] for task in tasks),
        old_serve=old_serve,
        is_sticky=any(route.sticky for route in service.spec.routes),
        has_share=not state.is_canary or canary_percent(service) > 0,
        front_id=tasks[0].expected.front_id,
        rejected=_revisions_rejected_for_errors(snapshot, service, serving),
        extendable=frozenset(task.id for task in tasks if ages[task.id] < monitor + EXTENSION and not state.is_canary),
        new_pods=new if has_old_pods else frozenset(),
        is_disturbed=_may_errors_have_other_cause(snapshot, service, tasks[0].expected.front_id, now),
    )


def _may_errors_have_other_cause(snapshot: Snapshot, service: Service, front_id: str, now: float) -> bool:
    """Whether a restart elsewhere in the stack may explain the new tasks' 5xx responses.

    Old tasks with open connections may not notice that restart, so comparing with them proves nothing. `front_id` is the
    frontend, such as nginx, through which requests reach this service, or empty. With a frontend, the result is also True
    if the frontend is turned off or had no 5xx rate recorded before the update, if another service of the stack is being
    updated, or if the stack is recovering from a lost host."""
    stack, began = services_in_same_stack(snapshot, service), seconds_of(service.update_status.started_at)
    others = [each for each in stack if each.id != service.id]
    if not front_id:
        return not service.HasField("canary") and now < recovered_from_restarts_at(snapshot, others, began)
    if any(each.id == front_id and is_turned_off(each) for each in others):
        return True
    watch = site_watch_of(service)
    has_baseline = watch is not None and any(each.service_id == front_id for each in watch.baselines)
    return not has_baseline or any(map(_is_updating, others)) or now < stack_recovered_at(snapshot, stack, began)


def _new_task_ids_and_has_old_sidecars(
    snapshot: Snapshot, service: Service, state: ServiceState
) -> tuple[frozenset[str], bool]:
    """The ids of the tasks that have the new revision and the new sidecars.

    Also returns whether other tasks have the new revision but old sidecars."""
    alike = [task for task in snapshot.tasks.of_service(service.id) if task.revision_id == state.revision.id]
    new = frozenset(task.id for task in alike if not state.outdated_sidecar_ids(task))
    return new, len(new) < len(alike)


def _needs_error_rate_check(state: ServiceState, task: Task) -> bool:
    """Whether the task's 5xx rate must still be checked. A canary's task is checked until it fails."""
    return awaits_error_rate_check(state.service, task) or (state.is_canary and not task.verdict.failure)


def _revisions_rejected_for_errors(snapshot: Snapshot, service: Service, serving: Sequence[Task]) -> frozenset[str]:
    """The ids of the revisions that were rejected for their 5xx rate and no longer serve.

    Their errors are left out of the old rate. The service's previous revision is never among them."""
    failed = {task.revision_id for task in snapshot.tasks.of_service(service.id) if task.verdict.failure}
    return frozenset(failed - {service.previous_revision_id, *(task.revision_id for task in serving)})


def nodes_of_other_services_in_stack(snapshot: Snapshot, trial: ErrorRateCheck, now: float) -> list[Node]:
    """The nodes that run the stack's other services, such as its database, including nodes that have only just gone down.

    The failure of such a node would look like a bad release. Healthy old tasks do not rule it out, because their connections
    may lead to other nodes."""
    stack = (snapshot.services.get(trial.service_id) or Service()).spec.labels.get(STACK_LABEL)
    if not stack:
        return []
    others = (each for each in services_of(snapshot, stack) if each.id != trial.service_id)
    tasks = (task for each in others for task in snapshot.tasks.of_service(each.id))
    found = {}
    for task in tasks:
        node = snapshot.nodes.get(task.node_id) or Node()
        if node.status.state == NODE_STATE_DOWN:
            counts = seconds_of(node.status.since) > now - trial.windows.lately
        else:
            counts = bool(node.id) and is_serving(task)
        if counts:
            found[node.id] = node
    return list(found.values())


def error_rate_failures(trial: ErrorRateCheck, traffic: TimeWindows[ServiceTraffic]) -> dict[str, str]:
    """Maps the id of each new task with too many 5xx responses to the reason in words.

    A task fails if its own 5xx rate is higher than the old tasks' rate by more than chance can explain. If the combined rate
    of all new tasks is that high, each task fails whose own rate exceeds the old rate by a margin (`exceeds_by_margin`)."""
    if trial.is_disturbed:
        return {}
    if trial.front_id:
        return _failures_by_frontend_errors(trial, traffic)
    usual = _baseline_rate(trial, traffic)
    excuses = list(_other_baseline_rates(trial, traffic))

    def is_clearly_worse_than_old(rate: ErrorRate, recent: ErrorRate) -> bool:
        is_unexplained = all(map(rate.exceeds_by_margin, excuses)) and not _have_errors_subsided(recent, usual)
        return trial.has_share and is_unexplained and rate.is_clearly_above(usual)

    whole, recent = _rate_of_new_tasks(trial, traffic.during), _rate_of_new_tasks(trial, traffic.recent)
    found, all_worse = {}, is_clearly_worse_than_old(whole, recent)
    for task in trial.tasks:
        own, recent = (ErrorRate.of(window.tasks.get(task.id)) for window in (traffic.during, traffic.recent))
        if (all_worse and own.exceeds_by_margin(usual)) or is_clearly_worse_than_old(own, recent):
            rate, when = whole if all_worse else own, "" if trial.old_serve else " before"
            found[task.id] = f"5xx responses: {rate} from the new revision, {usual} from the old one{when}"
    return found


def _failures_by_frontend_errors(trial: ErrorRateCheck, traffic: TimeWindows[ServiceTraffic]) -> dict[str, str]:
    """Maps each new task's id to why it fails, judged by the responses of the frontend that calls it, such as nginx.

    The errors must last until now, because a stop-first update causes some before its new task serves."""
    recent, during, lately = (
        _rate_of_new_tasks(trial, window) for window in (traffic.recent, traffic.during, traffic.lately)
    )
    usual = _baseline_rate(trial, traffic)
    is_new = not trial.old_serve or during.exceeds_by_margin(lately.without(during))
    lasts = recent.exceeds_by_margin(usual) or (trial.old_serve and recent.requests < ENOUGH_REQUESTS)
    if not (lasts and is_new and during.is_clearly_above(usual)):
        return {}
    return {
        task.id: f"5xx responses of the frontend that calls this service: {during} with the new revision, {usual} before"
        for task in trial.tasks
    }


def _task_ids_needing_more_requests(trial: ErrorRateCheck, traffic: TimeWindows[ServiceTraffic]) -> frozenset[str]:
    """The ids of the new tasks that may not pass yet: a large share of their requests fail, but chance may explain that.

    Only the errors of tasks without a verdict are considered."""

    def rate_of_due_tasks(window: ServiceTraffic) -> ErrorRate:
        if trial.front_id:
            return _rate_of_new_tasks(trial, window)
        return ErrorRate.of(*(window.tasks.get(task.id) for task in trial.tasks))

    during, recent, usual = (
        rate_of_due_tasks(traffic.during),
        rate_of_due_tasks(traffic.recent),
        _baseline_rate(trial, traffic),
    )
    looks_bad = (
        during.share >= SUSPICIOUS and during.exceeds_by_margin(usual) and not _have_errors_subsided(recent, usual)
    )
    return trial.extendable if looks_bad else frozenset()


def _have_errors_subsided(recent: ErrorRate, usual: ErrorRate) -> bool:
    return recent.requests >= ENOUGH_REQUESTS and not recent.exceeds_by_margin(usual)


def _baseline_rate(trial: ErrorRateCheck, traffic: TimeWindows[ServiceTraffic]) -> ErrorRate:
    """The error rate that the new tasks are compared with: that of the old tasks, or the site's rate before the
    change."""
    if trial.front_id:
        return ErrorRate.of(*traffic.remembered.revisions.values()).without(_rate_of_new_tasks(trial, traffic.during))
    return _rate_of_old_tasks(trial, traffic.during if trial.old_serve else traffic.remembered)


def _rate_of_new_tasks(trial: ErrorRateCheck, window: ServiceTraffic) -> ErrorRate:
    """The error rate of the new tasks in one window.

    If requests reach them through another service, such as nginx, this is the rate of all responses of that service."""
    if trial.new_pods and not trial.front_id:
        return ErrorRate.of(*map(window.tasks.get, trial.new_pods))
    return ErrorRate.of(*(part for id_, part in window.revisions.items() if trial.front_id or id_ == trial.revision_id))


def _rate_of_old_tasks(trial: ErrorRateCheck, window: ServiceTraffic) -> ErrorRate:
    if trial.new_pods:
        return ErrorRate.of(window.revisions.get(trial.revision_id)).without(_rate_of_new_tasks(trial, window))
    return ErrorRate.of(
        *(part for id_, part in window.revisions.items() if id_ not in (trial.revision_id, *trial.rejected))
    )


def _other_baseline_rates(trial: ErrorRateCheck, traffic: TimeWindows[ServiceTraffic]) -> Iterator[ErrorRate]:
    """Yields further error rates that the new tasks must exceed to fail, such as that of the old tasks in the last seconds.

    If one of these is as high, the errors come from an outage and not from the new version. The old tasks' average rate
    may not show that outage."""
    yield _rate_of_old_tasks(trial, traffic.recent)  # an outage that has just begun
    yield _rate_of_old_tasks(trial, traffic.lately)
    judged = {task.id for task in trial.tasks}
    for id_, during in ((id_, ErrorRate.of(traffic.during.tasks.get(id_))) for id_ in traffic.lately.tasks):
        before = ErrorRate.of(traffic.lately.tasks[id_]).without(during)
        if trial.is_sticky and id_ not in judged and before.errors >= MIN_ERRORS:
            yield before  # a client may have moved from this task, and taken its errors along
        before = ErrorRate.of(traffic.remembered.tasks.get(id_)).without(during)
        if not trial.old_serve and id_ not in judged and before.requests - before.errors >= ENOUGH_REQUESTS:
            # An outage also hits the new tasks that have worked so far.
            yield ErrorRate.of(traffic.recent.tasks.get(id_))


def changes_storing_verdicts(
    snapshot: Snapshot, trial: ErrorRateCheck, traffic: TimeWindows[ServiceTraffic]
) -> list[Change]:
    """The changes that store each due task's verdict, passed or failed. `snapshot` may be newer than `trial`."""
    failed, changes = error_rate_failures(trial, traffic), list[Change]()
    for task_id in sorted({*failed, *(trial.finished - _task_ids_needing_more_requests(trial, traffic))}):
        if (task := snapshot.tasks.get(task_id)) is not None:
            judged = copy_of(task)
            judged.verdict.failure = failed.get(task_id, "")
            changes.append(Update(judged))
    return changes
