"""Converts the progress of a service to messages. `orchestrator.core.controllers.progress` measures it."""

from itertools import islice

from swarm.basics.clock import duration
from swarm.basics.names import STACK_LABEL
from swarm.v1 import control_pb2, types_pb2
from swarm.v1.stacks_pb2 import RELEASE_STATE_SUPERSEDED
from swarm.v1.traffic_pb2 import Traffic

from orchestrator.api.listing import fitting
from orchestrator.core.controllers.own_progress import measure_own_change
from orchestrator.core.controllers.progress import RolloutProgress, TaskCounter, measure_canary, measure_rollout
from orchestrator.core.controllers.user_waits import find_task_awaiting_user
from orchestrator.core.queries.closed_ports import append_or_clear_route_problem
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.services.edits import change_of_command, change_of_release
from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.waits import remedy_of
from orchestrator.features.findings.storage.waits import status_message_with_advice

MAX_TASKS = 2000  # in one message; failed and pending tasks come first
MAX_ADVISED = 20  # waiting tasks whose message gets the advice; the others say where to find it


def summarize(counts: TaskCounter, service: types_pb2.Service) -> control_pb2.ServiceSummary:
    """The data for one line of `service ls`."""
    found = counts.of(service)
    problem = counts.problem(service) if found.running < found.expected else ""
    return control_pb2.ServiceSummary(
        service=service, problem=problem, canary_running=len(counts.canary_tasks(service)), **found._asdict()
    )


def watched_progress(
    snapshot: Snapshot, service: types_pb2.Service, request: control_pb2.WatchServiceRequest, now: float
) -> RolloutProgress:
    """The progress of what the request asks about: a canary, one change, or the service."""
    if request.canary:
        return measure_canary(snapshot, service, now)
    before = request.before if request.HasField("before") else service.update_status
    if request.version:
        return measure_own_change(
            snapshot, change_of_command(service, request.version, request.revision_id), before, now
        )
    release = snapshot.releases.with_number(service.spec.labels.get(STACK_LABEL, ""), request.release)
    if release is None:
        return measure_rollout(snapshot, service, before, now)
    if release.state == RELEASE_STATE_SUPERSEDED:
        return RolloutProgress(control_pb2.OUTCOME_OVERTAKEN, release.error)
    return measure_own_change(snapshot, change_of_release(snapshot, release, service), before, now)


def needed_of_user(
    snapshot: Snapshot, service: types_pb2.Service, request: control_pb2.WatchServiceRequest, now: float
) -> str:
    """What a rollout needs from a user (`ServiceProgress.awaits_user`).

    A release waits for all the services that decide it."""
    release = snapshot.releases.with_number(service.spec.labels.get(STACK_LABEL, ""), request.release)
    others = (snapshot.services.by_name(each.name) for each in (release.services if release else ()) if each.decides)
    task = find_task_awaiting_user(snapshot, [service, *filter(None, others)], now)
    return "" if task is None else f"{name_of_task(task)} cannot start: {status_message_with_advice(snapshot, task)}"


def shown_progress(
    snapshot: Snapshot, service: types_pb2.Service, progress: RolloutProgress
) -> control_pb2.ServiceProgress:
    """The message for callers of `WatchService`."""
    arrived = {task.id for task in progress.arrived}
    tasks = fitting([*progress.failed, *progress.pending, *progress.arrived], MAX_TASKS)
    tasks.sort(key=lambda task: (task.slot, task.node_id))
    shown = control_pb2.ServiceProgress(
        summary=summarize(TaskCounter(snapshot), service),
        tasks=tasks,
        converged=progress.outcome == control_pb2.OUTCOME_CONVERGED,
        outcome=progress.outcome,
        message=progress.message,
        arrived=[task.id in arrived for task in tasks],
        arrived_count=len(arrived),
        stopping_task_id=progress.stopping_task_id,
        watching=None if progress.stable_in is None else duration(progress.stable_in),
    )
    for task in shown.tasks:
        append_or_clear_route_problem(service, task)
    for task in islice(filter(remedy_of, shown.tasks), MAX_ADVISED):
        task.status.message = status_message_with_advice(snapshot, task)
    return shown


def comparison(snapshot: Snapshot, service: types_pb2.Service, traffic: Traffic) -> control_pb2.Comparison:
    """The responses of the current revision, of the canary, and of each other revision that has any."""
    responses, found = traffic.services[service.id].revisions, control_pb2.Comparison(missing=traffic.missing)
    shown = {service.revision_id: "current", service.canary.revision_id: "canary"}
    states = {service.previous_revision_id: "previous", **shown}
    for revision in sorted(snapshot.revisions.of_service(service.id), key=lambda revision: revision.number):
        if revision.id in responses or revision.id in shown:
            image, state = revision.spec.task.container.image, states.get(revision.id, "")
            found.revisions.add(number=revision.number, state=state, image=image, responses=responses.get(revision.id))
    return found
