"""Decides whether a submitted deployment is released, or waits for a user's approval. Pure.

A *request* is one numbered deployment of a stack, and a *rehearsal* tries it on a clone first. A request waits if its
rollback may not work, if it would undo a user's newer change, or if a Git push would use objects outside its stack.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import accumulate

from swarm.basics.errors import Conflict, DeadlineExceeded, FailedPrecondition, PermissionDenied, SwarmError
from swarm.basics.ids import IdSource
from swarm.basics.names import some_of
from swarm.text.advice import swarmctl
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Rehearsal, Release, StackRequest

from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Snapshot, Update, copy_of
from orchestrator.core.teams.pushes import uses_needing_approval
from orchestrator.features.delivery.clones import rehearsals
from orchestrator.features.delivery.releases import candidates
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.contents import stack_of_release
from orchestrator.features.delivery.releases.history import MAX_ERROR, Commits, merge_into_commits
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.delivery.releases.policy import deploy_with_policy
from orchestrator.features.delivery.requests.bases import record_spec_checksums, services_changed_since_request
from orchestrator.features.delivery.requests.ledger import RequestLedger
from orchestrator.features.delivery.requests.states import UNATTENDED
from orchestrator.stacks.model import KINDS, CurrentObjects, Stack
from orchestrator.stacks.replicas import keep_replicas
from orchestrator.stacks.states import has_served, shrink

_MAX_USES = MAX_ERROR // 2  # characters; the request waits again for the uses that its reason could not name


def conclude_rehearsal(snapshot: Snapshot, rehearsal: Release, now: float, ids: IdSource) -> Commits:
    """Begins the release of a request whose rehearsal has finished, or makes the request wait for approval. Returns the
    transactions. No release follows if the user asked only for a rehearsal.

    It edits `rehearsal`. If `rehearsal.error` is set, it says why the rehearsed rollback failed. For a `stack deploy`
    without `--one-way`, that raises DeadlineExceeded. Beginning the release may raise another SwarmError."""
    ledger, state = RequestLedger(snapshot, rehearsal.stack), rehearsal.rehearsal
    request, risk = ledger.get(rehearsal.request), rehearsal.error
    if request.trigger in UNATTENDED:
        if not state.way_back:
            risk = (
                "there may be no way back: the rehearsal could not test a rollback, "
                f"because release {state.previous} fails before the update"
            )
    elif risk and not state.spec.one_way:
        raise DeadlineExceeded(f"{risk}; split the migration, or accept that with `stack deploy --one-way`")
    elif risk:
        rehearsal.warnings.append(risk)
        risk = ""
    commits = _release_or_await_approval(ledger, rehearsal, [risk] if risk else [], now, ids)
    if has_served(rehearsal):
        rehearsal.steps.append("The rehearsal has passed")
    return ledger.commits(ids, merge_into_commits([Update(rehearsal)], commits))


def approve(
    snapshot: Snapshot, name: str, number: int, now: float, *, ids: IdSource, options: ReleaseOptions
) -> SubmittedRelease:
    """Approves a waiting request, and begins its rehearsal or its release.

    The user accepts only the reasons for which the request waits now, so it may wait again for a new reason. The result has
    the request's rehearsal record in `release`, even if a real release has begun.

    Raises FailedPrecondition if the request is not waiting, and PermissionDenied if the user lacks the rights to deploy it.
    Any other SwarmError ends the request, and is stored in the record."""
    ledger = RequestLedger(snapshot, name)
    request = ledger.get(number)
    if request.stage != StackRequest.STAGE_WAITING:
        raise FailedPrecondition(
            f'request {number} of stack "{name}" does not wait for approval; '
            f"see `{swarmctl('stack history --requests {}', name)}`"
        )
    held = copy_of(snapshot.releases[request.rehearsal_id])
    line, held.team = f"{options.user or 'A user'} has approved request {number}", options.team or held.team
    commits: Commits = []
    try:
        is_to_rehearse = not (held.rehearsal.is_skipped or held.rehearsal.stage)
        if is_to_rehearse and not unapproved_uses_outside_stack(snapshot, request, stack_of_release(snapshot, held)):
            rehearsal = Rehearsal(spec=held.rehearsal.spec)
            rehearsal.spec.leaves_data = True
            again = replace(candidates.release_options_of(held), rehearsal=rehearsal, steps=[line])
            made = rehearsals.begin_rehearsal(snapshot, stack_of_release(snapshot, held), again, now, ids)
            ledger.supersede(lambda each: each.id == held.id, line)
            request.rehearsal_id = made.release.id
            return made._replace(commits=ledger.commits(ids, made.commits))
        held.steps.append(line)
        commits = _release_or_await_approval(ledger, held, [], now, ids)
    except PermissionDenied:
        raise  # another user may have the rights
    except SwarmError as error:  # otherwise `status` would advise the same approval again
        candidates.end_rehearsal_with_error(held, error)
    return SubmittedRelease(ledger.commits(ids, merge_into_commits([Update(held)], commits)), held)


def reasons_to_wait_for_overwrite(request: StackRequest, changed: Sequence[str]) -> list[str]:
    """Returns a reason to wait for approval if the request would overwrite services that users have `changed`.
    Otherwise the list is empty.

    An automatic image update is retried instead of waiting, so for it this raises Conflict."""
    if changed and request.trigger == StackRequest.TRIGGER_IMAGE:
        raise Conflict("the stack was changed during the image update, so the update will be tried again")
    if changed:
        since = "while it waited" if request.stage == StackRequest.STAGE_WAITING else "after it began"
        return [f"a user changed or rolled back {some_of(changed)} {since}, and the request would undo that"]
    return []


def unapproved_uses_outside_stack(snapshot: Snapshot, request: StackRequest, stack: Stack) -> list[str]:
    """Lists what a Git push would newly use outside its own stack, such as a published port. An administrator must approve
    these.

    This applies only to stacks that no team owns. The list has only as many entries as fit into one error message."""
    if request.trigger != StackRequest.TRIGGER_PUSH or snapshot.teams.owner_of(stack.name):
        return []
    specs = [(kind, spec) for kind in KINDS for spec in stack.specs(kind)]
    found = [each for each in uses_needing_approval(snapshot, stack.name, specs) if each not in request.shown_uses]
    return [each for each, end in zip(found, accumulate(map(len, found)), strict=True) if end <= _MAX_USES] or found[:1]


def hold_for_approval(
    snapshot: Snapshot, request: StackRequest, record: Release, risks: list[str], uses: Sequence[str]
) -> None:
    """Makes the request wait for approval, and records why: the `risks`, and the `uses` of objects outside its stack.

    An approval accepts only these reasons. If a user changes the stack afterwards, the request waits again."""
    lacking = [f"it would newly use {', '.join(uses)}, and a push needs an administrator's approval for that"]
    reason = "; ".join([*lacking, *risks] if uses else risks)
    record.state, record.error = stacks.RELEASE_STATE_WAITING, reason[:MAX_ERROR]
    record.error_kind = (FailedPrecondition if uses else DeadlineExceeded)(reason).kind
    request.shown_uses.extend(uses)
    record_spec_checksums(snapshot, record.stack, request)


def _release_or_await_approval(
    ledger: RequestLedger, record: Release, risks: list[str], now: float, ids: IdSource
) -> Commits:
    """Begins the request's release and marks its rehearsal `record` as passed. Returns the release's transactions.

    The request waits for approval instead if there are `risks`, if it would undo a user's change, or if it has unapproved
    uses outside its stack. If the user asked only for a rehearsal, the record passes and no release follows."""
    snapshot, state = ledger.snapshot, record.rehearsal
    commits: Commits = []
    if not state.spec.only:
        request, stack = ledger.get(record.request), stack_of_release(snapshot, record)
        stack.uncounted = list(record.uncounted)
        changed = services_changed_since_request(snapshot, request, stack, prune=bool(record.pruning))
        risks, uses = (
            [*risks, *reasons_to_wait_for_overwrite(request, changed)],
            unapproved_uses_outside_stack(snapshot, request, stack),
        )
        if risks or uses:  # a name that was free may have got an owner meanwhile
            hold_for_approval(snapshot, request, record, risks, uses)
            return []
        one_way = state.way_back == Rehearsal.WAY_BACK_FAILS
        options = replace(candidates.release_options_of(record), one_way=one_way, uncounted=())
        keep_replicas(stack, CurrentObjects(services=services_of(snapshot, stack.name)))
        begun = deploy_with_policy(snapshot, stack, options, now, ids)
        commits, state.released_as = begun.commits, begun.release.number
    record.state, record.error, record.error_kind = stacks.RELEASE_STATE_SERVED, "", ""
    shrink(record)
    return commits
