"""Begins deployments: `stack deploy`, Git pushes and image updates. Pure.

Each deployment becomes a numbered *request* of its stack. The request waits for approval, is tried on a clone of the stack
(a *rehearsal*), or becomes a release at once.
"""

from collections.abc import Collection
from copy import deepcopy
from dataclasses import replace
from itertools import chain

from swarm.basics.errors import FailedPrecondition
from swarm.basics.ids import IdSource
from swarm.specs.storage.replacements import emptying_refusal
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.stacks_pb2 import Author, Rehearsal, Release, ReleaseCheck, StackRequest

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Change, Snapshot
from orchestrator.core.volumes.emptying import (
    find_volume_replacements,
    mounts_dropped_by_deployment,
    replacements_losing_files,
)
from orchestrator.features.delivery.clones import rehearsals
from orchestrator.features.delivery.clones.settings import is_stack_in_use, store_stack_settings, with_policy_defaults
from orchestrator.features.delivery.releases import candidates
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.history import ReleaseHistory, merge_into_commits
from orchestrator.features.delivery.releases.left_data import describe_data_left_behind
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.policy import deploy_with_policy
from orchestrator.features.delivery.requests.approval import (
    hold_for_approval,
    reasons_to_wait_for_overwrite,
    unapproved_uses_outside_stack,
)
from orchestrator.features.delivery.requests.bases import record_spec_checksums, services_changed_since_request
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.pushes import push_may_deploy_services
from orchestrator.features.delivery.requests.states import UNATTENDED, is_waiting_to_be_submitted, move_to_next_stage
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.replicas import keep_replicas


def deploy(
    snapshot: Snapshot,
    stack: Stack,
    options: ReleaseOptions,
    now: float,
    *,
    request: DeployStackRequest,
    ids: IdSource,
    trigger: StackRequest.Trigger.ValueType = StackRequest.TRIGGER_DEPLOY,
    empty: Collection[str] = (),
) -> SubmittedRelease:
    """Begins the deployment of a stack that `clones.settings.check_and_isolate_stack` has returned. Raises SwarmError if
    the deployment is refused, for example because a service would lose the files of a volume.

    The result is a release, or the record of a rehearsal. If an image update retries a failed request, `options.request`
    has that request's number. `empty` names the volumes that are known to have no files."""
    is_attended = trigger not in UNATTENDED and not request.rehearse.only
    if is_attended and not (request.leaves_data or request.rehearse.leaves_data):
        _check_no_mount_loses_files(snapshot, stack, empty, prune=bool(options.pruning))
    ledger = RequestLedger(snapshot, stack.name)
    if request.uncounted:
        stack = replace(stack, services=deepcopy(stack.services), uncounted=request.uncounted)
        keep_replicas(stack, CurrentObjects(services=services_of(snapshot, stack.name)))
    entry = _add_or_resume_request(ledger, trigger, options, now)
    request = with_policy_defaults(snapshot, _with_check_authors(request, options.author(trigger)))
    changes, options = store_stack_settings(snapshot, request, stack, options, now, ids=ids)
    is_request = not request.rehearse.only
    options = replace(options, request=entry.number if is_request else 0)
    if is_request and request.HasField("policy"):
        options = replace(options, policy=request.policy)
    made = _begin_request(
        snapshot.with_changes(changes), entry, stack, options, now, request=request, ids=ids, empty=empty
    )
    made = made._replace(commits=merge_into_commits(changes, made.commits))
    if not is_request:
        return made
    _supersede_earlier_requests(ledger, entry, {spec.name for spec in stack.services}, prune=bool(options.pruning))
    return store_request(ledger, entry, made, ids)


def _check_no_mount_loses_files(snapshot: Snapshot, stack: Stack, empty: Collection[str], *, prune: bool) -> None:
    if found := replacements_losing_files(
        snapshot,
        find_volume_replacements(snapshot, mounts_dropped_by_deployment(snapshot, stack.services, prune=prune)),
        empty,
    ):
        raise emptying_refusal(list(map(str, found)))


def _with_check_authors(request: DeployStackRequest, author: Author) -> DeployStackRequest:
    """Returns a copy of the request in which each check command of a rehearsal has `author`, whose rights limit the
    command.

    An empty `author` means an administrator, so the field is set even then."""
    request = deepcopy(request)
    for check in (*request.policy.checks, *request.rehearse.checks, *request.scheduled.spec.checks):
        check.ClearField("author")
        check.MergeFrom(ReleaseCheck(author=author))
    return request


def _begin_request(
    snapshot: Snapshot,
    entry: StackRequest,
    stack: Stack,
    options: ReleaseOptions,
    now: float,
    *,
    request: DeployStackRequest,
    ids: IdSource,
    empty: Collection[str],
) -> SubmittedRelease:
    """Takes the first step of a request: holds it for approval, begins its rehearsal, or begins its release."""
    name, prune, asks_rehearsal = stack.name, bool(options.pruning), request.HasField("rehearse")
    made = deploy_with_policy(snapshot, stack, options, now, ids)
    risks, may_wait = [], entry.trigger in UNATTENDED
    if may_wait and stored_stack_or_empty(snapshot, name).policy.rehearse and not asks_rehearsal:
        risks.append(
            "it turns rehearsals off, because its Compose files omit, misspell or disable `x-release.rehearse`"
        )
    entry.ClearField("shown_uses")  # of an earlier attempt
    uses = unapproved_uses_outside_stack(snapshot, entry, stack)
    if not (made.is_new or risks or uses or request.rehearse.only):
        return made
    rehearses = asks_rehearsal and is_stack_in_use(snapshot, name, now, ids)
    options = replace(
        options, rehearsal=Rehearsal(spec=request.rehearse, is_skipped=not rehearses), uncounted=request.uncounted
    )
    if may_wait:  # a volume may get files during a rehearsal
        risks += describe_data_left_behind(snapshot, stack, prune=prune, empty=() if rehearses else empty)
    risks += reasons_to_wait_for_overwrite(entry, services_changed_since_request(snapshot, entry, stack, prune=prune))
    if risks or uses:
        history, held = (
            ReleaseHistory(snapshot, name, ids),
            candidates.new_rehearsal_record(snapshot, name, options, ids),
        )
        history.record_manual_changes(now)
        history.set_contents(held, stack)
        hold_for_approval(snapshot, entry, held, risks, uses)
        return SubmittedRelease(history.commits(candidates.add_rehearsal_record_and_prune_old(snapshot, held)), held)
    if rehearses:
        return rehearsals.begin_rehearsal(snapshot, stack, options, now, ids)
    if request.rehearse.only:
        raise FailedPrecondition(
            f'stack "{name}" does not run yet, so there is nothing to rehearse on; deploy it first'
        )
    if asks_rehearsal:
        made.release.warnings.append(f"stack {name} has not run yet, so there was nothing to rehearse on")
    return made


def store_request(
    ledger: RequestLedger, request: StackRequest, made: SubmittedRelease, ids: IdSource
) -> SubmittedRelease:
    """Links the request to the release or rehearsal in `made`, and returns `made` with transactions that also store the
    request."""
    if made.release.HasField("rehearsal"):
        request.rehearsal_id = made.release.id
    else:
        request.release = made.release.number
    if not made.is_new:
        move_to_next_stage(request, StackRequest.CAUSE_NO_CHANGE)
    return made._replace(commits=ledger.commits(ids, made.commits))


def record_refused_deployment(
    snapshot: Snapshot, name: str, reason: str, now: float, *, ids: IdSource, options: ReleaseOptions
) -> list[Change]:
    """Returns the changes that record a refused deployment as a failed request, for the stack's history.

    The request supersedes no other one. Nothing is recorded for a stack without releases."""
    ledger = RequestLedger(snapshot, name)
    move_to_next_stage(ledger.add(StackRequest.TRIGGER_DEPLOY, options, now), StackRequest.CAUSE_REFUSED, reason)
    return [*chain(*ledger.commits(ids))] if snapshot.releases.named(name) else []


def _add_or_resume_request(
    ledger: RequestLedger, trigger: StackRequest.Trigger.ValueType, options: ReleaseOptions, now: float
) -> StackRequest:
    if trigger == StackRequest.TRIGGER_PUSH:
        return ledger.newest_push
    if not (failed := ledger.get(options.request)).HasField("retry_at"):
        return ledger.add(trigger, options, now)
    move_to_next_stage(failed, StackRequest.CAUSE_ATTEMPT_BEGAN)
    record_spec_checksums(ledger.snapshot, ledger.name, failed)  # an image update begins with the stack as it is now
    return failed


def _supersede_earlier_requests(ledger: RequestLedger, request: StackRequest, names: set[str], *, prune: bool) -> None:
    """Ends the earlier requests for the same services. A request that prunes overlaps with every other request."""

    def overlaps(earlier: Release) -> bool:
        return prune or bool(earlier.pruning) or any(spec.name in names for spec in earlier.contents.services)

    ledger.supersede(overlaps, ledger.reason_for_superseding(request))
    is_ahead = request.trigger not in UNATTENDED and is_waiting_to_be_submitted(ledger.newest_push)
    if is_ahead and (prune or push_may_deploy_services(ledger.snapshot, ledger.source, names)):
        move_to_next_stage(ledger.newest_push, StackRequest.CAUSE_OVERTAKEN, "a user has deployed the stack since")
