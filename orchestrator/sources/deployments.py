"""Decides which commits are deployed, and what became of them. Pure.

The newest deployment of a source always stands for the newest contents of its path. Deployments are compared by their
*inputs*, not by their commits. So a commit that changes only other directories deploys nothing, and neither an amended commit
nor a force push brings back what was rolled back.

The functions that take a `Source` without returning changes edit it, so they need a copy.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Collection, Mapping

from swarm.clock import seconds_of, timestamp
from swarm.errors import InvalidArgument, Unavailable
from swarm.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.audit_pb2 import Actor
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.sources_pb2 import SourceDeployment as Deployment

from orchestrator.queries.clones import stack_named
from orchestrator.queries.requests import (
    keeps_requests,
    new_request,
    open_rehearsals,
    recorded,
    rehearsal_of,
    superseded,
)
from orchestrator.sources.repository import Polled
from orchestrator.stacks.states import has_outcome, has_served, is_inconclusive, is_waiting
from orchestrator.store import Change, Snapshot, Update, copy_of, kinds
from orchestrator.teams.sources import IMAGES_PREFIX, user_of
from orchestrator.validation.sources import DEFAULT_INTERVAL

KEPT_DEPLOYMENTS = 10
KEPT_ROLLED_BACK = 500
MAX_INTERRUPTIONS = 3  # in a row; the deployment itself may be what stops the leader
FIRST_RETRY = 10.0  # seconds; the pause doubles with each failure
MAX_DOUBLINGS = 9  # to about 85 minutes
DETECTION = 60.0  # seconds for which a failing node may break tasks before it counts as down
MAX_ERROR = 2000  # characters

_OUTCOMES = {
    stacks.RELEASE_STATE_SERVED: Deployment.SERVED,
    stacks.RELEASE_STATE_PAUSED: Deployment.FAILED,
    stacks.RELEASE_STATE_WAITING: Deployment.FAILED,
    stacks.RELEASE_STATE_FAILED: Deployment.FAILED,
    stacks.RELEASE_STATE_ROLLED_BACK: Deployment.ROLLED_BACK,
    stacks.RELEASE_STATE_SUPERSEDED: Deployment.SUPERSEDED,
}
_ENDED = {
    Deployment.FAILED: stacks.StackRequest.STAGE_FAILED,
    Deployment.SUPERSEDED: stacks.StackRequest.STAGE_SUPERSEDED,
}
_FORGOTTEN = stacks.Release(state=stacks.RELEASE_STATE_SUPERSEDED, error="the stack's history no longer has it")
_IN_PROCESS = (Deployment.QUEUED, Deployment.BUILDING)


def is_due(source: Source, now: float) -> bool:
    """Whether the newest commit is deployed even if it is not new."""
    last = next(iter(source.status.deployments), None)
    if last is None or last.generation != source.spec.generation or last.state == Deployment.INTERRUPTED:
        return True
    return last.HasField("retry_at") and seconds_of(last.retry_at) <= now


def next_poll(source: Source, last: float) -> float:
    """Both are wall-clock times."""
    regular = last + (seconds_of(source.spec.interval) or DEFAULT_INTERVAL)
    retry = seconds_of(next(iter(source.status.deployments), Deployment()).retry_at)
    return min(regular, retry) if retry and not source.status.error else regular


def note_poll(snapshot: Snapshot, source: Source, polled: Polled, new_id: str, now: float) -> None:
    """Adds a deployment with `new_id` if the poll calls for one."""
    status = source.status
    status.error, status.generation = polled.error[:MAX_ERROR], source.spec.generation
    status.known_hosts = polled.known_hosts or status.known_hosts
    status.head = polled.commit or status.head
    inputs = _inputs(source.spec, polled.tree)
    if not polled.tree or not (is_due(source, now) or inputs != status.deployments[0].inputs):
        return
    new = Deployment(id=new_id, commit=polled.commit, inputs=inputs, subject=polled.subject, state=Deployment.QUEUED)
    new.MergeFrom(Deployment(generation=source.spec.generation, started_at=timestamp(now), after_index=snapshot.index))
    recent = [(each.state, each.inputs, each.generation) for each in status.deployments[:MAX_INTERRUPTIONS]]
    if recent[:1] == [(Deployment.FAILED, inputs, new.generation)]:  # a retry takes the place of its failure
        failed = status.deployments.pop(0)
        new.retries, new.error = failed.retries + 1, failed.error
    if inputs in status.rolled_back:
        new.state, new.error = Deployment.ROLLED_BACK, "the same files were rolled back before"
    elif recent == [(Deployment.INTERRUPTED, inputs, new.generation)] * MAX_INTERRUPTIONS:
        new.state, new.error = Deployment.FAILED, f"it was interrupted {MAX_INTERRUPTIONS} times"
    else:
        status.log, status.log_skipped = "", 0
        if polled.refusal:
            new.state, new.error = Deployment.FAILED, polled.refusal[:MAX_ERROR]
    status.deployments.insert(0, new)
    del status.deployments[KEPT_DEPLOYMENTS:]


def outdated(snapshot: Snapshot, source: Source) -> list[Change]:
    """Ends the rehearsals of earlier commits at once. Otherwise one could be released while its revert still builds."""
    deployments = source.status.deployments
    earlier = {each.rehearsal_id for each in deployments[1:] if each.inputs != deployments[0].inputs}
    rehearsals = [each for each in open_rehearsals(snapshot, source.spec.name) if each.id in earlier]
    return [superseded(each, f"commit {deployments[0].commit[:7]} was pushed") for each in rehearsals]


def failure_record(snapshot: Snapshot, before: Source, after: Source, ids: IdSource) -> list[Change]:
    """Adds a commit to the stack's requests when it ends without a release or rehearsal. Its retries add none."""
    old, new = (next(iter(each.status.deployments), Deployment()) for each in (before, after))
    is_known = (old.id == new.id and old.state in _ENDED) or new.release or new.rehearsal_id or new.retries
    if is_known or new.state not in _ENDED or not snapshot.releases.named(name := after.spec.name):
        return []
    wanted = stacks.Release(commit=new.commit, actor=Actor(user=user_of(after)))
    entry = new_request(snapshot, name, stacks.StackRequest.TRIGGER_PUSH, wanted, seconds_of(new.started_at))
    entry.stage, entry.detail = _ENDED[new.state], new.error
    return recorded(snapshot, name, entry, ids)


def _inputs(spec: SourceSpec, tree: str) -> str:
    read = [tree, list(spec.files), list(spec.profiles), sorted(spec.variables.items())]
    return hashlib.sha256(json.dumps(read).encode()).hexdigest()[:32]


def note_exit(snapshot: Snapshot, source: Source, code: int, error: str, now: float) -> None:
    """The process of the newest deployment has exited. If it has submitted a release, that decides the outcome."""
    newest = source.status.deployments[0]
    if newest.state != Deployment.BUILDING or _find_submitted(snapshot, source, newest):
        return
    newest.error = error[:MAX_ERROR]
    if code == Unavailable.exit_code:
        newest.state = Deployment.INTERRUPTED
    elif code:
        newest.state = Deployment.FAILED
        if code != InvalidArgument.exit_code:  # invalid files stay invalid
            _plan_retry(snapshot, newest, now)
    else:  # it changed nothing, so it shares the fate of the stack's last release
        numbers = (each.number for each in snapshot.releases.of_stack(source.spec.name))
        newest.state, newest.release = Deployment.RELEASING, max(numbers, default=0)


def _plan_retry(snapshot: Snapshot, deployment: Deployment, failed_at: float) -> None:
    if keeps_requests(snapshot):
        deployment.retry_at.CopyFrom(timestamp(failed_at + FIRST_RETRY * 2 ** min(deployment.retries, MAX_DOUBLINGS)))


def settle(snapshot: Snapshot, source: Source, running: Collection[str]) -> None:
    """Takes over the outcomes of releases. `running`: the ids of the deployments that this leader is working on."""
    releases = {each.number: each for each in snapshot.releases.of_stack(source.spec.name)}
    for index, each in enumerate(source.status.deployments):
        if each.state in _IN_PROCESS and each.id not in running:
            each.state = Deployment.INTERRUPTED
        if index == 0 and not each.rehearsal_id and (each.state == Deployment.INTERRUPTED or each.HasField("retry_at")):
            _find_submitted(snapshot, source, each)  # its request may be committed after its process is gone
        if index:
            each.ClearField("retry_at")  # it would undo a newer request
        if each.state == Deployment.REHEARSING or each.waiting_request:
            rehearsal = snapshot.releases.get(each.rehearsal_id) or _FORGOTTEN
            rehearsal = rehearsal_of(snapshot, source.spec.name, rehearsal.request) or rehearsal
            _settle_rehearsal(source, each, rehearsal)
            if is_inconclusive(rehearsal):
                _plan_retry(snapshot, each, seconds_of(rehearsal.meta.updated_at))
        if each.state == Deployment.RELEASING:
            release = releases.get(each.release, _FORGOTTEN)
            each.state, each.error = _OUTCOMES.get(release.state, each.state), release.error[:MAX_ERROR]
            if each.state == Deployment.ROLLED_BACK:
                _never_again(source, each)
    if source.status.deployments:
        _compare_with_current(source, releases)
        _retry_if_disturbed(snapshot, source)


def _retry_if_disturbed(snapshot: Snapshot, source: Source) -> None:
    """A rehearsal that failed around the loss or return of a node may have failed because of it."""
    newest = source.status.deployments[0]
    rehearsal = snapshot.releases.get(newest.rehearsal_id)
    if newest.state != Deployment.FAILED or newest.release or newest.retries >= MAX_INTERRUPTIONS or rehearsal is None:
        return
    is_overtaken = any(each.number > rehearsal.request for each in stack_named(snapshot, source.spec.name).requests)
    if is_overtaken or not rehearsal.rehearsal.stage:
        return
    began, ended = seconds_of(rehearsal.meta.created_at), seconds_of(rehearsal.meta.updated_at)
    if any(began < seconds_of(node.status.since) < ended + DETECTION for node in snapshot.nodes):
        _plan_retry(snapshot, newest, ended)


def _is_of_user(source: Source, release: stacks.Release) -> bool:
    is_asked = release.source in (stacks.RELEASE_SOURCE_DEPLOY, stacks.RELEASE_SOURCE_ROLLBACK)
    return is_asked and release.actor.user not in (user_of(source), IMAGES_PREFIX + source.spec.name)


def _compare_with_current(source: Source, releases: Mapping[int, stacks.Release]) -> None:
    """The newest commit is served for as long as its release works and runs, and again if a user returns to it."""
    newest = source.status.deployments[0]
    same = [each.release for each in source.status.deployments if each.release and each.inputs == newest.inputs]
    own = releases.get(same[0] if same and newest.state == Deployment.ROLLED_BACK else newest.release, _FORGOTTEN)
    if own.is_crashing and newest.state == Deployment.SERVED:
        newest.state, newest.error = Deployment.FAILED, own.error[:MAX_ERROR]
    if not has_served(own):
        return
    names, current = {each.name for each in own.services or own.contents.services}, own
    for later in releases.values():
        is_asked = _is_of_user(source, later) or (later.actor.user == user_of(source) and not later.restores)
        replaces = later.restores or any(each.decides and each.name in names for each in later.services)
        if later.number > own.number and is_asked and replaces and later.state != stacks.RELEASE_STATE_ROLLED_BACK:
            current = later
    if has_served(current) and (current.restores or current.number) == (own.restores or own.number):
        newest.state, newest.release, newest.error = Deployment.SERVED, own.number, ""
        if newest.inputs in source.status.rolled_back:
            source.status.rolled_back.remove(newest.inputs)
    elif newest.state == Deployment.SERVED:
        newest.state, newest.error = Deployment.SUPERSEDED, f"release {current.number} has replaced it"


def _settle_rehearsal(source: Source, deployment: Deployment, rehearsal: stacks.Release) -> None:
    is_reported = deployment.waiting_request and deployment.rehearsal_id == rehearsal.id
    if not is_waiting(rehearsal):
        deployment.ClearField("retry_at")  # an approval has come first
    deployment.waiting_request = rehearsal.request if is_waiting(rehearsal) else 0
    deployment.rehearsal_id = rehearsal.id or deployment.rehearsal_id
    if not has_outcome(rehearsal):
        deployment.state, deployment.error = Deployment.REHEARSING, ""
        return
    if has_served(rehearsal):
        deployment.state, deployment.release = Deployment.RELEASING, rehearsal.rehearsal.released_as
    else:
        where = "in the rehearsal: " if rehearsal.state == stacks.RELEASE_STATE_FAILED else ""
        deployment.state, deployment.error = _OUTCOMES[rehearsal.state], where + rehearsal.error[:MAX_ERROR]
    if deployment.id == source.status.deployments[0].id and not is_reported:
        new_lines = _report(rehearsal, source.status.log)
        source.status.log += "".join(f"{line}\n" for line in new_lines)


def _report(rehearsal: stacks.Release, log: str) -> list[str]:
    """The log has the warnings from the rehearsal's start already."""
    lines = [*rehearsal.steps, *(f"Warning: {each}" for each in rehearsal.warnings if each not in log)]
    if task_id := rehearsal.rehearsal.failed_task_id:
        lines.append(f"Log of the failed task: swarmctl service logs --all {task_id}")
    return lines


def _find_submitted(snapshot: Snapshot, source: Source, deployment: Deployment) -> bool:
    """Makes the deployment wait for the release or rehearsal that its process has submitted, if there is one."""
    wanted = (source.spec.name, deployment.commit, user_of(source), 0)
    later = (each for each in snapshot.releases if each.meta.created_index > deployment.after_index)
    own = (each for each in later if (each.stack, each.commit, each.actor.user, each.restores) == wanted)
    submitted = min(own, key=lambda each: each.meta.created_index, default=None)
    if submitted is None:
        return False
    deployment.ClearField("error")
    deployment.ClearField("retry_at")
    if submitted.HasField("rehearsal"):
        deployment.state, deployment.rehearsal_id = Deployment.REHEARSING, submitted.id
    else:
        deployment.state, deployment.release = Deployment.RELEASING, submitted.number
    return True


def _never_again(source: Source, deployment: Deployment) -> None:
    if deployment.inputs not in source.status.rolled_back:
        source.status.rolled_back.append(deployment.inputs)
        del source.status.rolled_back[:-KEPT_ROLLED_BACK]


def is_building(snapshot: Snapshot, stack: str) -> bool:
    """Whether the stack's source has a commit that is yet to become a request."""
    source = snapshot.table(kinds.SOURCE).by_name(stack) or Source()
    newest = next(iter(source.status.deployments), Deployment())
    return newest.state in (*_IN_PROCESS, Deployment.INTERRUPTED) or newest.HasField("retry_at")


def after_deployment(snapshot: Snapshot, stack: str, services: set[str] | None, ids: IdSource) -> list[Change]:
    """A user deploys these `services`, or with None all. That supersedes a commit which still builds, or awaits a retry.

    The managers have not seen that commit's files, so they assume the services of the source's last release."""
    stored = snapshot.table(kinds.SOURCE).by_name(stack)
    if stored is None or not is_building(snapshot, stack):
        return []
    own = [each for each in snapshot.releases.of_stack(stack) if each.actor.user == user_of(stored)]
    named = {each.name for release in own[-1:] for each in release.services or release.contents.services}
    if named and services is not None and not (named & services or stored.spec.prune):
        return []
    source = copy_of(stored)
    newest = source.status.deployments[0]
    if not newest.rehearsal_id and _find_submitted(snapshot, source, newest):
        return []
    newest.state, newest.error = Deployment.SUPERSEDED, "a user has deployed the stack since"
    newest.ClearField("retry_at")
    return [Update(source), *failure_record(snapshot, stored, source, ids)]


def after_rollback(snapshot: Snapshot, stack: str, restored: int) -> list[Change]:
    """A user returns the stack to the release `restored`. That pauses its source, or the next push would undo it."""
    stored = snapshot.table(kinds.SOURCE).by_name(stack)
    if stored is None:
        return []
    source = copy_of(stored)
    source.spec.paused = True
    settle(snapshot, source, running=())
    kept = {each.inputs for each in source.status.deployments if each.release == restored}
    for each in source.status.deployments:
        if each.release > restored and each.inputs not in kept and each.state != Deployment.ROLLED_BACK:
            each.state, each.error = Deployment.ROLLED_BACK, f"a user returned to release {restored}"
            _never_again(source, each)
    return [Update(source)]
