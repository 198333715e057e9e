"""Keeps the list of deployments in the status of a source up to date with the stack's requests. Pure.

A *source* is the Git repository that a stack follows. Each of its deployments belongs to a *request*, a numbered record of
the stack that tracks the deployment's progress. Clients read the source's list, and not those records. The *inputs* of a
deployment are a digest of the files and variables that it deploys.
"""

from collections.abc import Callable, Collection, Mapping

from swarm.text.advice import swarmctl
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.sources_pb2 import Source
from swarm.v1.sources_pb2 import SourceDeployment as Deployment
from swarm.v1.stacks_pb2 import StackRequest as Request

from orchestrator.core.store import Snapshot
from orchestrator.core.teams.sources import IMAGES_PREFIX, user_name_of_source
from orchestrator.features.delivery.requests.states import (
    UNSUBMITTED,
    move_to_next_stage,
    with_outcome_of_identical_release,
)
from orchestrator.stacks.states import has_outcome, has_served

KEPT_ROLLED_BACK = 500
STATES = {
    Request.STAGE_QUEUED: Deployment.QUEUED,
    Request.STAGE_BUILDING: Deployment.BUILDING,
    Request.STAGE_REHEARSING: Deployment.REHEARSING,
    Request.STAGE_WAITING: Deployment.FAILED,
    Request.STAGE_RELEASING: Deployment.RELEASING,
    Request.STAGE_SERVED: Deployment.SERVED,
    Request.STAGE_FAILED: Deployment.FAILED,
    Request.STAGE_ROLLED_BACK: Deployment.ROLLED_BACK,
    Request.STAGE_SUPERSEDED: Deployment.SUPERSEDED,
}
_OPEN = (Deployment.QUEUED, Deployment.BUILDING, Deployment.REHEARSING, Deployment.RELEASING)


def is_open(deployment: Deployment) -> bool:
    return deployment.state in _OPEN or bool(deployment.waiting_request)


def update_deployments_from_requests(
    snapshot: Snapshot, source: Source, request_of: Callable[[int], Request], running: Collection[str] | None
) -> None:
    """Updates the source's deployments in place from their requests.

    A deployment that has ended keeps its state, unless it is the newest one."""
    releases = {each.number: each for each in snapshot.releases.of_stack(source.spec.name)}
    for index, deployment in enumerate(source.status.deployments):
        request, has_process = request_of(deployment.request), running is None or deployment.id in running
        if request.stage in UNSUBMITTED and deployment.state in _OPEN and not has_process:
            move_to_next_stage(request, Request.CAUSE_INTERRUPTED, "it was interrupted")
        if deployment.state == Deployment.BUILDING and has_process and (request.release or request.rehearsal_id):
            continue  # its certificate must work until its process exits
        deployment.ClearField("retry_at")
        is_final = index or deployment.state == Deployment.ROLLED_BACK or deployment.release not in (0, *releases)
        if request.number and (is_open(deployment) or not is_final):
            _update_deployment_and_log(
                snapshot, source, deployment, with_outcome_of_identical_release(snapshot, source.spec.name, request)
            )
    if source.status.deployments:
        _mark_served_or_superseded(source, releases)


def _update_deployment_and_log(snapshot: Snapshot, source: Source, deployment: Deployment, request: Request) -> None:
    rehearsal = snapshot.releases.get(request.rehearsal_id)
    is_reported = deployment.rehearsal_id == request.rehearsal_id and deployment.state != Deployment.REHEARSING
    if rehearsal and has_outcome(rehearsal) and not is_reported and deployment.id == source.status.deployments[0].id:
        source.status.log += _new_log_lines_of_rehearsal(rehearsal, source.status.log)
    deployment.state, deployment.error = STATES[request.stage], request.detail
    deployment.release, deployment.rehearsal_id = request.release, request.rehearsal_id
    deployment.waiting_request = request.number if request.stage == Request.STAGE_WAITING else 0
    deployment.retries = request.attempts - 1
    if request.cause in (Request.CAUSE_REHEARSAL_FAILED, Request.CAUSE_NO_VERDICT):
        deployment.error = f"in the rehearsal: {request.detail}"
    if request.HasField("retry_at") and request.stage == Request.STAGE_QUEUED:
        deployment.state = Deployment.INTERRUPTED
    elif request.HasField("retry_at"):
        deployment.retry_at.CopyFrom(request.retry_at)
    elif request.stage == Request.STAGE_ROLLED_BACK:
        _remember_rolled_back_inputs(source, deployment)


def _new_log_lines_of_rehearsal(rehearsal: stacks.Release, log: str) -> str:
    """Returns the lines that a rehearsal (the trial of a release on a clone) adds to the source's log.

    It leaves out the warnings from the rehearsal's start, which `log` has already."""
    lines = [*rehearsal.steps, *(f"Warning: {each}" for each in rehearsal.warnings if each not in log)]
    if task_id := rehearsal.rehearsal.failed_task_id:
        lines.append("Log of the failed task: " + swarmctl("service logs --all {}", task_id))
    return "".join(f"{line}\n" for line in lines)


def _mark_served_or_superseded(source: Source, releases: Mapping[int, stacks.Release]) -> None:
    """Marks the source's newest deployment as SERVED if its release runs now, and as SUPERSEDED if another has replaced it.

    So the deployment becomes SERVED again if a user rolls back to its release."""
    newest = source.status.deployments[0]
    same = [each.release for each in source.status.deployments if each.release and each.inputs == newest.inputs]
    current = own = releases.get(same[0] if same and newest.state == Deployment.ROLLED_BACK else newest.release)
    if current is None or own is None or not has_served(own):
        return
    names = {each.name for each in own.services or own.contents.services}
    for later in releases.values():
        is_asked = later.source in (stacks.RELEASE_SOURCE_DEPLOY, stacks.RELEASE_SOURCE_ROLLBACK)
        is_asked &= later.actor.user != IMAGES_PREFIX + source.spec.name
        replaces = later.restores or any(each.decides and each.name in names for each in later.services)
        if later.number > own.number and is_asked and replaces and later.state != stacks.RELEASE_STATE_ROLLED_BACK:
            current = later
    if has_served(current) and (current.restores or current.number) == (own.restores or own.number):
        newest.state, newest.release, newest.error = Deployment.SERVED, own.number, ""
        if newest.inputs in source.status.rolled_back:
            source.status.rolled_back.remove(newest.inputs)
    elif newest.state == Deployment.SERVED:
        newest.state, newest.error = Deployment.SUPERSEDED, f"release {current.number} has replaced it"


def pause_source_and_record_rollback(source: Source, restored: int) -> None:
    """Records in the source that a user returns the stack to the release `restored`.

    It pauses the source, because the next push would otherwise undo the rollback. It also marks later deployments with
    other inputs as rolled back."""
    source.spec.paused = True
    kept = {each.inputs for each in source.status.deployments if each.release == restored}
    for each in source.status.deployments:
        if each.release > restored and each.inputs not in kept and each.state != Deployment.ROLLED_BACK:
            each.state, each.error = Deployment.ROLLED_BACK, f"a user returned to release {restored}"
            _remember_rolled_back_inputs(source, each)


def _remember_rolled_back_inputs(source: Source, deployment: Deployment) -> None:
    if deployment.inputs not in source.status.rolled_back:
        source.status.rolled_back.append(deployment.inputs)
        del source.status.rolled_back[:-KEPT_ROLLED_BACK]


def push_may_deploy_services(snapshot: Snapshot, source: Source, names: Collection[str]) -> bool:
    """Whether a commit that is not built yet may deploy one of the services in `names`.

    The managers have not seen its Compose files, so they assume that it has the services of the source's last
    release."""
    own = [
        each for each in snapshot.releases.of_stack(source.spec.name) if each.actor.user == user_name_of_source(source)
    ]
    named = {each.name for release in own[-1:] for each in release.services or release.contents.services}
    return source.spec.prune or not named or not named.isdisjoint(names)
