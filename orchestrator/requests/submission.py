"""Begins and approves requests. In each function, `wanted` says who asks, and has the options of the release."""

from __future__ import annotations

from collections.abc import Sequence

from swarm.clock import seconds_of
from swarm.errors import Conflict, FailedPrecondition
from swarm.feature_levels import REQUESTS, has_defaults
from swarm.ids import IdSource
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.stacks_pb2 import Rehearsal, Release, StackRequest

from orchestrator.clones import rehearsals
from orchestrator.clones.submission import is_in_use, lasting_settings, with_policy
from orchestrator.queries.clones import stack_named
from orchestrator.queries.requests import UNATTENDED, new_request, open_rehearsals, recorded, rehearsal_of, superseded
from orchestrator.releases import candidates, submission
from orchestrator.releases.contents import stack_of
from orchestrator.releases.history import Commits, History, preceded_by
from orchestrator.releases.left_data import left_data
from orchestrator.releases.policy import deploy_with_policy
from orchestrator.releases.submission import Submitted
from orchestrator.sources.deployments import after_deployment, after_rollback, is_building
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served, is_waiting
from orchestrator.store import Change, Snapshot, Update, copy_of, merge_changes


def deploy(
    snapshot: Snapshot,
    stack: Stack,
    wanted: Release,
    now: float,
    *,
    request: DeployStackRequest,
    ids: IdSource,
    trigger: StackRequest.Trigger.ValueType = StackRequest.TRIGGER_DEPLOY,
) -> Submitted:
    """For a stack from `clones.submission.as_deployed`. The result may be a rehearsal. Raises SwarmError."""
    name, options, wanted = stack.name, with_policy(snapshot, request), copy_of(wanted)
    changes = lasting_settings(snapshot, options, stack, wanted, now, ids=ids)
    entry = StackRequest()
    if not options.rehearse.only:
        if trigger not in UNATTENDED:
            services = None if wanted.pruning else {spec.name for spec in stack.services}
            changes = merge_changes([*changes, *after_deployment(snapshot.with_changes(changes), name, services, ids)])
        entry = new_request(snapshot.with_changes(changes), name, trigger, wanted, now)
        wanted.request = entry.number
        if options.HasField("policy"):
            wanted.policy.CopyFrom(options.policy)
        overtaken = [each for each in open_rehearsals(snapshot, name) if _overlaps(each, stack, wanted)]
        changes = merge_changes([*changes, *_opening(snapshot.with_changes(changes), name, entry, overtaken, ids)])
    current = snapshot.with_changes(changes)
    made = deploy_with_policy(current, stack, wanted, now, ids)
    risks = []
    if trigger in UNATTENDED and stack_named(snapshot, name).policy.rehearse and not options.HasField("rehearse"):
        risks.append("it turns rehearsals off, because its files lack `x-release.rehearse`")
    if not (made.is_new or options.rehearse.only or risks):
        return _unchanged(snapshot, _after(changes, made), entry, ids)

    rehearses = options.HasField("rehearse") and is_in_use(current, name, now, ids)
    wanted.rehearsal.CopyFrom(Rehearsal(spec=options.rehearse, is_skipped=not rehearses))
    if trigger in UNATTENDED and entry.number and (rehearses or risks or has_defaults(snapshot.cluster, REQUESTS)):
        risks += left_data(current, stack, prune=bool(wanted.pruning))
    if risks:
        made = _held(current, stack, wanted, "; ".join(risks), now, ids=ids)
    elif rehearses:
        made = rehearsals.begin(current, stack, wanted, now, ids)
    elif options.rehearse.only:
        raise FailedPrecondition(f'stack "{name}" does not run yet, so there is nothing to rehearse on')
    elif options.HasField("rehearse"):
        made.release.warnings.append(f"stack {name} has not run yet, so there was nothing to rehearse on")
    return _after(changes, made)


def abandon(snapshot: Snapshot, name: str, reason: str, now: float, *, ids: IdSource, wanted: Release) -> list[Change]:
    """Records a deployment that was never accepted. It supersedes nothing, and creates no stack."""
    entry = new_request(snapshot, name, StackRequest.TRIGGER_DEPLOY, wanted, now)
    entry.stage, entry.detail = StackRequest.STAGE_FAILED, reason
    return recorded(snapshot, name, entry, ids) if snapshot.releases.named(name) else []


def roll_back(
    snapshot: Snapshot, name: str, number: int, now: float, *, ids: IdSource, wanted: Release, dry_run: bool = False
) -> Submitted:
    """Like `releases.submission.roll_back`. With 0, it undoes nothing if the last request was never released."""
    entry, wanted = new_request(snapshot, name, StackRequest.TRIGGER_ROLLBACK, wanted, now), copy_of(wanted)
    wanted.request, overtaken = entry.number, open_rehearsals(snapshot, name)
    changes = _opening(snapshot, name, entry, overtaken, ids)
    current, history = snapshot.with_changes(changes), History(snapshot, name, ids)
    if not number and _was_not_released(history, entry.user, now):
        made = Submitted([], copy_of(history.last), is_new=False)
        made.release.restores = made.release.number
        del made.release.warnings[:]
    else:
        made = submission.roll_back(current, name, number, now, ids=ids, wanted=wanted, dry_run=dry_run)
    if dry_run:
        return made
    if made.is_new:
        return _after(changes, made)
    if overtaken or is_building(snapshot, name):
        changes += after_rollback(current, name, made.release.number)
        made.release.warnings.extend(submission.pause_warnings(snapshot, name))
    return _unchanged(snapshot, _after(changes, made), entry, ids)


def approve(snapshot: Snapshot, name: str, number: int, now: float, *, ids: IdSource, wanted: Release) -> Submitted:
    """Accepts only what the request waits for, so it may wait again. The result is a rehearsal. Raises SwarmError."""
    stored = rehearsal_of(snapshot, name, number)
    if stored is None or not is_waiting(stored):
        raise FailedPrecondition(
            f'request {number} of stack "{name}" does not wait for approval; '
            f"see `swarmctl stack history --requests {name}`"
        )
    held, line = copy_of(stored), f"{wanted.actor.user or 'A user'} has approved request {number}"
    held.team = wanted.team or held.team
    if not (held.rehearsal.is_skipped or held.rehearsal.stage):  # its rehearsal is still to come
        again, changes = candidates.options_of(held), [superseded(stored, line)]
        again.rehearsal.spec.CopyFrom(held.rehearsal.spec)
        again.rehearsal.spec.leaves_data = True
        again.steps.append(line)
        stack = stack_of(snapshot, held)
        return _after(changes, rehearsals.begin(snapshot.with_changes(changes), stack, again, now, ids))
    held.steps.append(line)
    commits: Commits = []
    try:
        commits = candidates.release(snapshot, held, now, ids)
    except Conflict as error:
        candidates.fail(held, error)
    return _after([Update(held)], Submitted(commits, held))


def _overlaps(earlier: Release, stack: Stack, wanted: Release) -> bool:
    """A request that prunes is about all services."""
    common = {spec.name for spec in stack.services} & {spec.name for spec in earlier.contents.services}
    return bool(common or wanted.pruning or earlier.pruning)


def _opening(
    snapshot: Snapshot, name: str, entry: StackRequest, overtaken: Sequence[Release], ids: IdSource
) -> list[Change]:
    reason = f"request {entry.number} began" if entry.number else "a later request began"
    return [*recorded(snapshot, name, entry, ids), *(superseded(each, reason) for each in overtaken)]


def _after(changes: Sequence[Change], made: Submitted) -> Submitted:
    return made._replace(commits=preceded_by(changes, made.commits))


def _unchanged(snapshot: Snapshot, made: Submitted, entry: StackRequest, ids: IdSource) -> Submitted:
    """No release names this request, so it stores its own outcome."""
    if not entry.number:
        return made
    entry.stage, entry.release = StackRequest.STAGE_UNCHANGED, made.release.number
    *earlier, last = made.commits
    for changes in made.commits:
        snapshot = snapshot.with_changes(changes)
    outcome = recorded(snapshot, made.release.stack, entry, ids)
    return made._replace(commits=[*earlier, merge_changes([*last, *outcome])])


def _held(snapshot: Snapshot, stack: Stack, wanted: Release, reason: str, now: float, *, ids: IdSource) -> Submitted:
    history, held = History(snapshot, stack.name, ids), candidates.numbered(snapshot, stack.name, wanted, ids)
    history.adopt(now)
    history.set_contents(held, stack)
    candidates.hold(held, reason)
    return Submitted(history.commits(candidates.added(snapshot, held)), held)


def _was_not_released(history: History, user: str, now: float) -> bool:
    """Whether the last request has left a release in place that serves."""
    snapshot = history.snapshot
    history.adopt(now)
    if not history.releases or not has_served(history.last) or snapshot.releases.get(history.last.id) is None:
        return False
    unreleased = {
        each.request
        for each in snapshot.releases.rehearsals_of(history.name)
        if each.meta.created_index > history.last.meta.created_index and not each.rehearsal.spec.only
    }
    for each in reversed(stack_named(snapshot, history.name).requests):
        if (each.trigger, each.stage) != (StackRequest.TRIGGER_ROLLBACK, StackRequest.STAGE_UNCHANGED):
            # An earlier request may have been approved, or have passed its rehearsal, since this one failed.
            is_newer = seconds_of(each.created_at) >= seconds_of(history.last.meta.created_at)
            counts = is_newer and (each.user == user or has_defaults(snapshot.cluster, REQUESTS))
            return (each.stage == StackRequest.STAGE_FAILED and counts) or each.number in unreleased
    return bool(unreleased)
