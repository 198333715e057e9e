"""Decides which commits of a stack's Git repository (its *source*) are deployed, and records polls and deployments. Pure.

A source deploys one directory of the repository (`--path`). A poll that finds changed files there adds a deployment.
Deployments are compared by their *inputs*, not by their commits. The inputs are the Git tree of that directory, the names
of the Compose files, the profiles and the variables. So a commit that changes only other directories deploys nothing.
And inputs that were rolled back are not deployed again, even if an amend or a force push gives them a new commit id.
"""

import hashlib
import json

from swarm.basics.clock import seconds_of
from swarm.basics.errors import InvalidArgument, Unavailable
from swarm.v1.audit_pb2 import Actor
from swarm.v1.sources_pb2 import Source, SourceSpec
from swarm.v1.sources_pb2 import SourceDeployment as Deployment
from swarm.v1.stacks_pb2 import StackRequest
from swarm.v1.teams_pb2 import Team

from orchestrator.core.teams.sources import user_name_of_source
from orchestrator.features.delivery.releases.history import MAX_ERROR
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.states import is_waiting_to_be_submitted, move_to_next_stage
from orchestrator.features.delivery.sources.repository import PollResult
from orchestrator.validation.sources import DEFAULT_INTERVAL

KEPT_DEPLOYMENTS = 10
_CAUSES = {  # by the exit code; invalid files stay invalid, so they are not retried
    0: StackRequest.CAUSE_NO_CHANGE,
    InvalidArgument.exit_code: StackRequest.CAUSE_REFUSED,
    Unavailable.exit_code: StackRequest.CAUSE_INTERRUPTED,
}


def is_deployment_due(source: Source, now: float) -> bool:
    """Whether the newest commit must be deployed even if it is not new.

    That is so for the first deployment, after `source sync` or a change of settings, after an interruption, and when a
    retry is due."""
    last = next(iter(source.status.deployments), None)
    if last is None or last.generation != source.spec.generation or last.state == Deployment.INTERRUPTED:
        return True
    return last.HasField("retry_at") and seconds_of(last.retry_at) <= now


def next_poll_time(source: Source, last: float) -> float:
    """The time of the source's next poll, if the last one was at `last`. Both are wall-clock times."""
    regular = last + (seconds_of(source.spec.interval) or DEFAULT_INTERVAL)
    retry = seconds_of(next(iter(source.status.deployments), Deployment()).retry_at)
    return min(regular, retry) if retry and not source.status.error else regular


def record_poll(ledger: RequestLedger, polled: PollResult, new_id: str, now: float) -> None:
    """Records the result of a poll in the source.

    Adds a deployment with the id `new_id` if the files have changed or a deployment is due."""
    source, status, request = ledger.source, ledger.source.status, ledger.newest_push
    status.error, status.generation = polled.error[:MAX_ERROR], source.spec.generation
    status.known_hosts = polled.known_hosts or status.known_hosts
    status.head = polled.commit or status.head
    inputs, last = _inputs_digest(source.spec, polled.tree), next(iter(status.deployments), Deployment())
    if not polled.tree or not (is_deployment_due(source, now) or inputs != last.inputs):
        return
    if is_waiting_to_be_submitted(request) and (last.inputs, last.generation) == (inputs, source.spec.generation):
        move_to_next_stage(
            request, StackRequest.CAUSE_ATTEMPT_BEGAN, last.error if last.state == Deployment.FAILED else ""
        )
        request.commit = polled.commit
        if last.state == Deployment.FAILED:  # a retry takes the place of its failure
            del status.deployments[0]
    else:
        # At once, or the rehearsal of a commit could be released while its revert still builds.
        outdated = {each.rehearsal_id for each in status.deployments if each.inputs != inputs}
        ledger.supersede(lambda each: each.id in outdated, f"commit {polled.commit[:7]} was pushed")
        team = (ledger.snapshot.teams.get(source.team_id) or Team()).spec.name
        options = ReleaseOptions(commit=polled.commit, team=team, actor=Actor(user=user_name_of_source(source)))
        request = ledger.add(StackRequest.TRIGGER_PUSH, options, now)
    new = Deployment(id=new_id, request=request.number, commit=polled.commit, inputs=inputs, subject=polled.subject)
    new.state, new.generation, new.after_index = Deployment.QUEUED, source.spec.generation, ledger.snapshot.index
    new.started_at.CopyFrom(request.created_at)
    status.deployments.insert(0, new)
    del status.deployments[KEPT_DEPLOYMENTS:]
    if inputs in status.rolled_back:
        move_to_next_stage(
            request, StackRequest.CAUSE_UNDONE, "it is not deployed, because the same files were rolled back before"
        )
        return
    status.log, status.log_skipped = "", 0
    if polled.refusal:
        move_to_next_stage(request, StackRequest.CAUSE_REFUSED, polled.refusal)


def _inputs_digest(spec: SourceSpec, tree: str) -> str:
    read = [tree, list(spec.files), list(spec.profiles), sorted(spec.variables.items())]
    return hashlib.sha256(json.dumps(read).encode()).hexdigest()[:32]


def record_deploy_process_exit(ledger: RequestLedger, code: int, error: str, now: float) -> None:
    """Records that the process of the newest deployment has exited.

    Changes nothing if the process has already submitted the stack to the managers."""
    request = ledger.newest_push
    if request.stage == StackRequest.STAGE_BUILDING:
        if not code:
            request.release = max((each.number for each in ledger.snapshot.releases.named(ledger.name)), default=0)
        else:
            ledger.source.status.log += f"Error: {error}\n"
        move_to_next_stage(request, _CAUSES.get(code, StackRequest.CAUSE_BUILD_FAILED), error, now)
