"""Decides the steps of a rehearsal, which tries a release and its rollback on a clone of the stack. Pure.

The clone goes through stages: it starts the previous release, updates to the new one, and rolls back. A stage passes if its
tasks come up and stay up, and its routes answer with acceptable HTTP statuses. A rehearsal is stored as a `Release` with
the field `rehearsal`. The module `removal` removes the clone after the rehearsal has ended.
"""

from collections.abc import Callable, Mapping
from itertools import chain

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import Conflict, DeadlineExceeded, FailedPrecondition, InternalError, SwarmError, Unavailable
from swarm.basics.ids import IdSource
from swarm.specs.scheduling.schedules import next_firing
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Rehearsal, Release

from orchestrator.core.controllers.stall_reason import stall_reason
from orchestrator.core.queries.clones import are_clone_volumes_filled, stored_stack_or_empty
from orchestrator.core.queries.gaps import silence_deadline
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Create, Snapshot, Update, copy_of
from orchestrator.core.store.states import is_unplaceable, is_wanted
from orchestrator.features.delivery.clones import proofs, removal, reports, stages
from orchestrator.features.delivery.clones.answers import (
    RouteVerdict,
    judge_routes,
    record_route_statuses,
    routes_broken_before_update,
    unready_service_verdicts,
)
from orchestrator.features.delivery.clones.volumes import check_stack_name_unused, plan_clone_volumes
from orchestrator.features.delivery.releases import beginning, candidates
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.contents import service_named
from orchestrator.features.delivery.releases.history import Commits, ReleaseHistory, end_release, merge_into_commits
from orchestrator.features.delivery.releases.left_data import describe_data_left_behind
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_outcome, has_served, is_finished
from orchestrator.validation.rehearsals import ANYWHERE

PLACEMENT_TIMEOUT = 60.0  # seconds for which a task may fit no node
MAX_REASONS = 3  # a route may answer in turn with several statuses; each of them is reported once
MAX_DURATION = 6 * 3600.0  # seconds

# Stores a rehearsal that has finished its last stage, and begins its release or waits for approval.
type Conclude = Callable[[Snapshot, Release, float, IdSource], Commits]

_ADVICE_FOR_NEW_STATUS = "; if that status is intended, set `x-route-check: false`"
_ADVICE_FOR_SAME_STATUS = (
    ", also before the update; if it starts slowly, raise `x-start-timeout`; "
    "if the service needs an external server, add that server to `x-release.allow-egress`"
)


def begin_rehearsal(
    snapshot: Snapshot, stack: Stack, options: ReleaseOptions, now: float, ids: IdSource
) -> SubmittedRelease:
    """Returns a new rehearsal of `stack`, with the transactions that create its clone and begin its first stage.

    `options.rehearsal.spec` must be set. Raises SwarmError if the rehearsal cannot begin, for example because the stack has
    no successful release yet."""
    history, made = (
        ReleaseHistory(snapshot, stack.name, ids),
        candidates.new_rehearsal_record(snapshot, stack.name, options, ids),
    )
    history.record_manual_changes(now)
    if not (served := history.releases_that_ran):  # the last one has the data, even if it keeps crashing
        raise FailedPrecondition(
            f'stack "{stack.name}" has no successful release to start the rehearsal from; deploy without a rehearsal first'
        )
    state, previous = made.rehearsal, history.known_good_stack_of(served[-1])
    state.stage, state.awaited, state.previous = Rehearsal.STAGE_PREVIOUS, 1, served[-1].number
    state.copy = name = f"{stack.name}-rehearsal-{made.id[-4:]}"
    if snapshot.teams.owner_of(name) != snapshot.teams.owner_of(stack.name):
        raise FailedPrecondition(
            f'the rehearsal needs a clone named "{name}", but that name and stack "{stack.name}" do not belong to the same '
            "team; rename the stack or the team"
        )
    check_stack_name_unused(snapshot, name)
    if not state.spec.leaves_data and (left := describe_data_left_behind(snapshot, stack, prune=bool(made.pruning))):
        raise DeadlineExceeded(f"{left[0]}; to continue anyway, deploy with --yes, or without a rehearsal")
    new = previous if state.is_scheduled else stack
    history.set_contents(made, new)

    clone = stacks.StackCopy(
        source=stack.name, from_backups=state.spec.from_backups, egress=state.spec.egress, rehearsal_id=made.id
    )
    (first, _), (second, warnings) = (stages.adapt_for_clone(snapshot, each, name, clone) for each in (previous, new))
    warnings += plan_clone_volumes(
        snapshot, name, clone, [*first.services, *second.services], is_member=bool(made.team)
    )
    if clone.from_backups:
        proofs.check_databases_restorable(snapshot, clone, previous.services)
        if not state.is_scheduled:
            trial = beginning.deploy(snapshot, stack, candidates.release_options_of(made), now, ids=ids)
            state.is_unchanged = not trial.is_new
        if any(spec.clone.restore.args for spec in previous.services):
            state.stage, clone.egress[:] = Rehearsal.STAGE_RESTORE, [ANYWHERE]
    made.warnings.extend(warnings)
    made.steps.append(f"Rehearsing in stack {name}")
    if not clone.volumes:
        made.steps.append(stage_title(made))
    created = Create(stacks.Stack(id=ids(), spec=stacks.StackSpec(name=name), copy=clone))
    adopted = history.commits()
    commits = stages.begin_stage_release(snapshot.with_changes([*chain(*adopted), created]), made, now, ids).commits
    return SubmittedRelease(
        [
            *adopted,
            *merge_into_commits([created, *candidates.add_rehearsal_record_and_prune_old(snapshot, made)], commits),
        ],
        made,
    )


def stage_title(rehearsal: Release) -> str:
    return stages.TITLES[rehearsal.rehearsal.stage].format(previous=rehearsal.rehearsal.previous)


def describe_progress(snapshot: Snapshot, rehearsal: Release, now: float) -> str:
    """Returns a line that names the stage of a running rehearsal, and what that stage waits for."""
    name = rehearsal.rehearsal.copy
    if not are_clone_volumes_filled(stored_stack_or_empty(snapshot, name).copy):
        return "Copying data into the volumes of the clone"
    for entry in stages.current_stage_release(snapshot, rehearsal).services:
        if (service := snapshot.services.get(entry.id)) and (reason := stall_reason(snapshot, service, now)):
            return f"{stage_title(rehearsal)}: {reason}"
    return ": ".join(dict.fromkeys([stage_title(rehearsal), rehearsal.steps[-1].strip()]))


def is_scheduled_rehearsal_due(snapshot: Snapshot, stack: stacks.Stack, now: float) -> bool:
    """Whether it is time for the scheduled test of the stack's backups, and no earlier one is still running."""
    if not stack.scheduled.cron or stack.removing or is_on_standby(snapshot.cluster):
        return False
    if any(
        each.rehearsal.is_scheduled and not has_outcome(each)
        for each in snapshot.releases.rehearsals_of(stack.spec.name)
    ):
        return False
    planned = next_scheduled_rehearsal_time(stack)
    return planned is not None and planned <= now


def next_scheduled_rehearsal_time(stack: stacks.Stack) -> float | None:
    return next_firing(stack.scheduled.cron, "", seconds_of(stack.scheduled.since)) if stack.scheduled.cron else None


def begin_scheduled_rehearsal(snapshot: Snapshot, stack: stacks.Stack, now: float, ids: IdSource) -> Commits:
    """Begins the scheduled rehearsal that tests the stack's backups. If it cannot begin, it is recorded as failed."""
    name, changed = stack.spec.name, copy_of(stack)
    changed.scheduled.since.CopyFrom(timestamp(now))
    state = Rehearsal(spec=stack.scheduled.spec)
    state.is_scheduled = state.spec.only = state.spec.from_backups = True
    options = ReleaseOptions(team=stack.scheduled.team, rehearsal=state)
    try:
        commits = begin_rehearsal(snapshot.with_changes([Update(changed)]), Stack(name), options, now, ids).commits
    except SwarmError as error:
        failed = candidates.new_rehearsal_record(snapshot, name, options, ids)
        end_release(failed, stacks.RELEASE_STATE_FAILED, error)
        commits = [candidates.add_rehearsal_record_and_prune_old(snapshot, failed)]
    return merge_into_commits([Update(changed)], commits)


def advance_rehearsal(
    snapshot: Snapshot, stored: Release, answers: Mapping[str, int], now: float, ids: IdSource, *, conclude: Conclude
) -> Commits:
    """Returns the transactions for the next step of a rehearsal, or none while the rehearsal has to wait.

    `answers` has the HTTP status of each route that was probed, or 0 if there was no answer."""
    rehearsal = copy_of(stored)
    try:
        _check_can_continue(snapshot, rehearsal, now)
        commits = _judge_stage_and_begin_next(snapshot, rehearsal, answers, now, ids)
        if has_served(rehearsal):
            rehearsal.steps.extend(reports.not_tried_lines(snapshot, rehearsal))
            return conclude(snapshot, rehearsal, now, ids)
    except SwarmError as error:
        commits = []
        candidates.end_rehearsal_with_error(rehearsal, error)
    return merge_into_commits([Update(rehearsal)], commits) if rehearsal != stored else []


def fail_stuck_rehearsal(snapshot: Snapshot, id_: str, error: Exception) -> Commits:
    """Returns the transaction that fails a rehearsal, because each attempt at its next step raises `error`."""
    running = [copy_of(each) for each in snapshot.releases.running_rehearsals() if each.id == id_]
    for rehearsal in running:
        candidates.end_rehearsal_with_error(
            rehearsal, InternalError(f"the managers cannot continue the rehearsal: {error}")
        )
    return [list(map(Update, running))]


def _judge_stage_and_begin_next(
    snapshot: Snapshot, rehearsal: Release, answers: Mapping[str, int], now: float, ids: IdSource
) -> Commits:
    """Records in `rehearsal` whether the current stage has passed, and returns the transactions that begin the next stage.

    Returns no transactions while the stage is still running. Raises SwarmError if the rehearsal has failed."""
    state, release = rehearsal.rehearsal, stages.current_stage_release(snapshot, rehearsal)
    volumes = stored_stack_or_empty(snapshot, state.copy).copy.volumes
    if not is_finished(release) or any(silence_deadline(snapshot.nodes.get(each.node_id), now) for each in volumes):
        return []  # a silent node says nothing about the release
    if state.stage == Rehearsal.STAGE_RESTORE and has_served(release):
        return _end_restore_stage_and_begin_next(snapshot, rehearsal, now, ids)
    if state.stage == Rehearsal.STAGE_PREVIOUS and state.spec.from_backups:
        proofs.check_restored_volumes_used(snapshot, stored_stack_or_empty(snapshot, state.copy).copy)
    judged = list(judge_routes(snapshot, rehearsal, answers))
    problems = [*(each for each in judged if each.is_wrong), *unready_service_verdicts(snapshot, rehearsal, now)]
    wrong = max(problems, key=lambda each: each.deadline, default=None)
    if wrong and now < wrong.deadline:
        if (line := f"  waiting, because {wrong.text}") not in rehearsal.steps[-MAX_REASONS:]:
            rehearsal.steps.append(line)
        return []
    record_route_statuses(state, judged)
    if has_served(release) and not wrong:
        lines = (*reports.passed_stage_lines(snapshot, rehearsal), *(each.text for each in judged))
        rehearsal.steps.extend(f"  {line}" for line in lines)
    else:
        _handle_failed_stage(snapshot, rehearsal, wrong)
    return [] if has_outcome(rehearsal) else _begin_next_stage(snapshot, rehearsal, now, ids)


def _handle_failed_stage(snapshot: Snapshot, rehearsal: Release, wrong: RouteVerdict | None) -> None:
    """Records why the current stage has failed. `wrong` is the route or service that failed it, if there is one.

    If the previous release fails before the update, the rehearsal continues, because the new release may fix that. If the
    rollback fails, the rehearsal ends with the result `WAY_BACK_FAILS`. Any other failure, and any failure in a
    rehearsal that only tests backups, raises DeadlineExceeded."""
    state = rehearsal.rehearsal
    reason = wrong.text if wrong else reports.failure_reason(snapshot, rehearsal)
    if state.stage == Rehearsal.STAGE_PREVIOUS_CHECK:  # usual if only the new release has the check's script
        rehearsal.steps.append(f"  {reason}")
        state.failed_checks.extend(stages.failed_checks(snapshot, rehearsal))
        return
    if state.stage == Rehearsal.STAGE_PREVIOUS and not stages.only_tests_backups(state):  # the new release may fix it
        rehearsal.warnings.append(f"release {state.previous} fails on the clone: {reason}")
        return
    release = stages.current_stage_release(snapshot, rehearsal)
    state.failed_task_id = wrong.task_id if wrong else _failed_task_id(snapshot, release)
    if wrong and wrong.route and state.stage == Rehearsal.STAGE_NEW:
        is_old = state.answers.get(wrong.route) == wrong.status
        reason += _ADVICE_FOR_SAME_STATUS if is_old else _ADVICE_FOR_NEW_STATUS
    if state.stage not in stages.ROLLBACK_STAGES:
        raise DeadlineExceeded(f"{proofs.NOT_PROVED}: {reason}" if state.spec.from_backups else reason)
    rehearsal.state, state.way_back = stacks.RELEASE_STATE_SERVED, Rehearsal.WAY_BACK_FAILS
    rehearsal.error = f"there is no way back: release {state.previous} fails on the migrated data: {reason}"


def _end_restore_stage_and_begin_next(snapshot: Snapshot, rehearsal: Release, now: float, ids: IdSource) -> Commits:
    """Ends the restore stage, and begins the next one. Does nothing until the nodes report the restored volumes.

    In that stage, the user's commands (`x-clone.restore`) fetch backups, and may connect to any address. So this function
    restricts the clone's outgoing connections again, before any of its services exists."""
    state = rehearsal.rehearsal
    stack = copy_of(stored_stack_or_empty(snapshot, state.copy))
    stack.copy.egress[:] = state.spec.egress
    stack.copy.volumes.extend(proofs.volumes_filled_by_jobs(snapshot, state.copy))
    if not are_clone_volumes_filled(stack.copy):
        return []
    rehearsal.steps.extend(f"  {line}" for line in reports.passed_stage_lines(snapshot, rehearsal))
    commits = _begin_next_stage(snapshot.with_changes([Update(stack)]), rehearsal, now, ids)
    state.first = state.awaited
    return merge_into_commits([Update(stack)], commits)


def _begin_next_stage(snapshot: Snapshot, rehearsal: Release, now: float, ids: IdSource) -> Commits:
    """Returns the transactions that begin the next stage. After the last stage, marks the rehearsal as passed instead."""
    state = rehearsal.rehearsal
    if stage := stages.next_stage(snapshot, rehearsal):
        state.stage = stage
        rehearsal.steps.append(stage_title(rehearsal))
        begun = stages.begin_stage_release(snapshot, rehearsal, now, ids)
        state.awaited = begun.release.number
        return begun.commits
    if state.stage in stages.ROLLBACK_STAGES and not routes_broken_before_update(state):
        state.way_back = Rehearsal.WAY_BACK_WORKS
    rehearsal.state = stacks.RELEASE_STATE_SERVED
    return []


def _check_can_continue(snapshot: Snapshot, rehearsal: Release, now: float) -> None:
    """Raises SwarmError if the rehearsal must end without a result, for example because its clone is gone or it timed
    out."""
    state, clone = rehearsal.rehearsal, stored_stack_or_empty(snapshot, rehearsal.rehearsal.copy)
    if clone.copy.error:
        raise Unavailable(clone.copy.error)
    if clone.removing or not stages.current_stage_release(snapshot, rehearsal).id:
        raise Conflict(f"another command removed stack {state.copy}, the clone of this rehearsal")
    if not stages.previous_release(snapshot, rehearsal).id:
        raise Conflict(
            f"the rehearsal started from release {state.previous}, which is no longer in the history of stack "
            f"{rehearsal.stack}; start the rehearsal again"
        )
    if now > seconds_of(rehearsal.meta.created_at) + MAX_DURATION:
        raise DeadlineExceeded(f"the rehearsal did not end within {MAX_DURATION / 3600:g} hours")
    for volume in clone.copy.volumes:
        if removal.is_node_lost(snapshot.nodes.get(volume.node_id), now):
            raise Unavailable(
                f"node {snapshot.nodes.name_of(volume.node_id)} has the clone's data, but is down or was removed; "
                "check that node, and start the rehearsal again"
            )
    for service in services_of(snapshot, state.copy):
        for task in filter(is_wanted, snapshot.tasks.of_service(service.id)):
            if is_unplaceable(task) and now > seconds_of(task.meta.updated_at) + PLACEMENT_TIMEOUT:
                raise Unavailable(f"a task of {service.spec.name} cannot start: {task.status.message}")


def _failed_task_id(snapshot: Snapshot, release: Release) -> str:
    service = service_named(snapshot, release.failed_service) or types.Service()
    tasks = list(snapshot.tasks.of_service(service.id))
    failed = [task for task in tasks if task.status.state == types.TASK_STATE_FAILED or task.verdict.failure]
    return max(failed or tasks, key=lambda task: task.meta.created_index, default=types.Task()).id
