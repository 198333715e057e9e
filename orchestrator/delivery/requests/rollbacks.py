"""A user's rollback: whether it goes out, and to which release. Pure."""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from dataclasses import replace

from swarm.advice import swarmctl
from swarm.clock import seconds_of
from swarm.errors import FailedPrecondition, NotFound
from swarm.feature_levels import RELEASE_RULES, REQUESTS, has_defaults
from swarm.ids import IdSource
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.stacks_pb2 import Release, StackRequest
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.delivery.releases import beginning
from orchestrator.delivery.releases.beginning import Submitted
from orchestrator.delivery.releases.contents import captured
from orchestrator.delivery.releases.history import History
from orchestrator.delivery.releases.options import ReleaseOptions
from orchestrator.delivery.requests.deploying import submitted
from orchestrator.delivery.requests.ledger import Ledger
from orchestrator.delivery.requests.pushes import note_rollback
from orchestrator.delivery.requests.states import is_unsubmitted, record_of, with_shared_outcome
from orchestrator.queries.clones import stack_named
from orchestrator.queries.requests import keeps_requests, open_rehearsals
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import OPEN_STAGES, has_failed, has_outcome, has_run, has_served
from orchestrator.store import Snapshot, copy_of

_AUTOMATIC = stacks.RELEASE_SOURCE_AUTOMATIC_ROLLBACK
_ASKED = (stacks.RELEASE_SOURCE_DEPLOY, stacks.RELEASE_SOURCE_ROLLBACK)
_FAILURES = (
    StackRequest.STAGE_FAILED,
    StackRequest.STAGE_ROLLED_BACK,
    StackRequest.STAGE_SUPERSEDED,
    StackRequest.STAGE_WAITING,
)


def roll_back(
    snapshot: Snapshot,
    name: str,
    number: int,
    now: float,
    *,
    ids: IdSource,
    options: ReleaseOptions,
    dry_run: bool = False,
    crosses_one_way: bool = False,
) -> Submitted:
    """Returns to release `number`, or with 0 to the last one that served. Raises SwarmError."""
    beginning.check_size(snapshot, Stack(name))
    if stack_named(snapshot, name).removing:
        raise FailedPrecondition(f'stack "{name}" is being removed; deploy it again when it is gone')
    ledger, history = Ledger(snapshot, name), History(snapshot, name, ids)
    if number or not (history.releases and has_failed(history.last)):
        history.adopt(now)
    if not history.releases:
        raise NotFound(f"nothing found in stack: {name}")
    has_rules, user = has_defaults(snapshot.cluster, RELEASE_RULES), options.user
    is_disarmed = not number and (_follows_own_failure if has_rules else _follows_any_failure)(ledger, history, user)
    target = _numbered(history, number) if number else None if is_disarmed else _previous(history)

    has_work = is_unsubmitted(ledger.push) or bool(open_rehearsals(snapshot, name))
    request = ledger.add(StackRequest.TRIGGER_ROLLBACK, options, now)
    options = replace(options, request=request.number if keeps_requests(snapshot) else 0)
    # With the rules, other requests continue, and then wait because their base has changed.
    ledger.supersede(lambda each: not has_rules or (is_disarmed and each.actor.user == user), ledger.began(request))
    if target is None:
        made = _staying(snapshot, history)
    else:
        if (one_way := history.one_way_since(target)) is not None:
            risk = f"release {one_way.number} was approved as one-way: earlier ones failed on its data in the rehearsal"
            if not (crosses_one_way or dry_run):
                advice = (
                    f"deploy a fix, or return to its snapshots as `{swarmctl('status')}` says; --yes keeps today's data"
                )
                raise FailedPrecondition(f"{risk}; {advice}")
            options = replace(options, warnings=[*options.warnings, risk])
        made = beginning.roll_back(history, target, options, now, dry_run=dry_run)
    if ledger.source.id and (target or (has_work and not has_rules)):
        note_rollback(ledger.source, (target or history.last).number)
        made.release.warnings.append("a rollback pauses following; to continue: " + swarmctl("source resume {}", name))
    return made if dry_run else submitted(ledger, request, made, ids)


def _follows_own_failure(ledger: Ledger, history: History, user: str) -> bool:
    """Whether this is the second half of `deploy || rollback`. It is a request too, so the next rollback goes out."""
    own = next((each for each in reversed(ledger.requests) if each.user == user), StackRequest())
    if record := record_of(ledger.snapshot, ledger.name, own):
        own = with_shared_outcome(ledger.snapshot, ledger.name, own)
    if own.trigger != StackRequest.TRIGGER_DEPLOY or own.stage not in _FAILURES:
        return False
    if own.release == history.last.number:
        return False  # its changes are still to be undone
    ended_at = seconds_of(record.meta.updated_at if record else own.created_at)
    later = (each for each in history.releases if seconds_of(each.meta.created_at) > ended_at)
    return not any(each.source in _ASKED and each.state != stacks.RELEASE_STATE_ROLLED_BACK for each in later)


def _follows_any_failure(ledger: Ledger, history: History, user: str) -> bool:
    """Without the defaults of level 9: whether the last request has left no release of its own, whoever made it."""
    snapshot, last = ledger.snapshot, history.last
    if last.source == _AUTOMATIC or not has_served(last) or last.id not in snapshot.releases:
        return last.source == _AUTOMATIC and (has_served(last) or bool(last.kept))
    rehearsals = (each for each in snapshot.releases.rehearsals_of(ledger.name) if not each.rehearsal.spec.only)
    rehearsed = {each.request for each in rehearsals if each.meta.created_index > last.meta.created_index}
    for each in reversed(ledger.requests if keeps_requests(snapshot) else []):
        is_idle = (each.trigger, each.stage) == (StackRequest.TRIGGER_ROLLBACK, StackRequest.STAGE_UNCHANGED)
        if not is_idle and (each.number in rehearsed or each.stage not in OPEN_STAGES):
            is_newer = seconds_of(each.created_at) >= seconds_of(last.meta.created_at)
            counts = is_newer and (each.user == user or has_defaults(snapshot.cluster, REQUESTS))
            return each.number in rehearsed or (each.stage == StackRequest.STAGE_FAILED and counts)
    return bool(rehearsed)


def _numbered(history: History, number: int) -> Release:
    name, advice = history.name, f"`{swarmctl('stack history {}', history.name)}` lists the releases"
    release = next((each for each in history.releases if each.number == number), None)
    if release is None:
        lacks = "no longer keeps" if number < history.last.number else "has no"
        raise NotFound(f'stack "{name}" {lacks} release {number}; {advice}')
    if not has_served(release):
        raise FailedPrecondition(f'release {number} of stack "{name}" has not served; {advice}')
    return release


def _previous(history: History) -> Release | None:
    """None if the stack is going back already."""
    current, served = history.last, [each for each in history.served if each is not history.last]
    if current.restores and not has_outcome(current):
        return None
    running = captured(history.snapshot, history.name).services
    if has_served(current) and not history.unfinished and not _has_tasks_of(current, running):
        return current  # a manual update has not served, so no release has adopted it
    if has_run(current):
        # Scaling or restarting a release does not make it another one.
        while (
            served
            and current.source == stacks.RELEASE_SOURCE_ADOPTED
            and _has_tasks_of(current, served[-1].contents.services)
        ):
            current = served.pop()
        served = [each for each in served if each.number < (current.restores or current.number)]
    elif current.restores and current.state == stacks.RELEASE_STATE_SUPERSEDED:
        # Another command has interrupted a rollback. The release that it was to undo must not return.
        served = [each for each in served if each.number <= current.restores]
    served = [each for each in served if each.contents.services]
    if not served:
        raise FailedPrecondition(f'stack "{history.name}" has no earlier release that served; deploy files that work')
    return served[-1]


def _has_tasks_of(release: Release, specs: Iterable[ServiceSpec]) -> bool:
    own, others = ([deepcopy(spec.task) for spec in each] for each in (release.contents.services, specs))
    for task in (*own, *others):
        task.force_update = 0
    return own == others


def _staying(snapshot: Snapshot, history: History) -> Submitted:
    """A release that restores itself tells the client that nothing has gone back."""
    last = copy_of(snapshot.releases.of_stack(history.name)[-1])
    del last.warnings[:]
    if last.source != _AUTOMATIC and (has_outcome(last) or not last.restores):
        last.restores = last.number
    return Submitted([], last, is_new=False)
