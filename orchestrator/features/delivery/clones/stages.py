"""The stages of a rehearsal, which tries a release on a clone of the stack. Pure.

Each stage is one ordinary release of the clone. A *check* is a command that the user has given to test the release.

RESTORE          from backups: the commands `x-clone.restore` run
PREVIOUS         the last successful release starts; its jobs run only if the data is a backup, which may lack a migration
PREVIOUS_CHECK   new checks run on the previous release; one that fails here is not used to judge the rollback
NEW              the new release updates the clone, with its migrations
CHECK            the checks run
ROLLBACK         the clone rolls back
ROLLBACK_CHECK   the checks run again
"""

from collections.abc import Mapping, Sequence
from copy import deepcopy
from dataclasses import replace
from zlib import crc32

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.basics.ids import IdSource
from swarm.basics.names import HOOK_LABEL, STACK_LABEL
from swarm.specs.commands import arguments_for, command_job
from swarm.specs.scheduling.modes import is_job, replicas_of
from swarm.specs.storage.writers import written_data
from swarm.specs.syntax.checks import MAX_NAME
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Rehearsal, Release

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.store import Snapshot, Update, copy_of, kinds
from orchestrator.core.store.states import is_unplaceable, is_wanted
from orchestrator.core.teams.authors import check_author_may_run_job
from orchestrator.features.delivery.releases import beginning
from orchestrator.features.delivery.releases.beginning import SubmittedRelease
from orchestrator.features.delivery.releases.contents import (
    by_name,
    capture_stack,
    current_objects,
    service_named,
    stack_of_release,
)
from orchestrator.features.delivery.releases.history import ReleaseHistory
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.stacks.isolation import isolated, own_name
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_ever_served, has_served

type Stage = Rehearsal.Stage.ValueType

START_STAGES = (Rehearsal.STAGE_PREVIOUS, Rehearsal.STAGE_NEW, Rehearsal.STAGE_ROLLBACK)
CHECKS = (Rehearsal.STAGE_PREVIOUS_CHECK, Rehearsal.STAGE_CHECK, Rehearsal.STAGE_ROLLBACK_CHECK)
ROLLBACK_STAGES = (Rehearsal.STAGE_ROLLBACK, Rehearsal.STAGE_ROLLBACK_CHECK)
TITLES = {  # in their order
    Rehearsal.STAGE_RESTORE: "Running the restore commands",
    Rehearsal.STAGE_PREVIOUS: "Starting release {previous} on the clone",
    Rehearsal.STAGE_PREVIOUS_CHECK: "Trying the new checks with release {previous}",
    Rehearsal.STAGE_NEW: "Updating the clone to the new version",
    Rehearsal.STAGE_CHECK: "Running the checks",
    Rehearsal.STAGE_ROLLBACK: "Starting release {previous} on the migrated data",
    Rehearsal.STAGE_ROLLBACK_CHECK: "Running the checks with release {previous}",
}


def only_tests_backups(state: Rehearsal) -> bool:
    """Whether the rehearsal only tests that the backups can be restored, and so tries no update or rollback."""
    return state.is_scheduled or state.is_unchanged


def next_stage(snapshot: Snapshot, rehearsal: Release) -> Stage | None:
    """Returns the stage that follows the current one, or None after the last.

    A stage without commands to run is skipped. So are the stages that test the rollback, if the previous release does not
    work."""
    state, order = rehearsal.rehearsal, list(TITLES)
    first = _release_with_number(snapshot, state.copy, state.first or 1)
    has_worked = has_ever_served(first) and has_served(previous_release(snapshot, rehearsal))
    for stage in order[order.index(state.stage) + 1 :]:
        if only_tests_backups(state) and stage not in (Rehearsal.STAGE_PREVIOUS, Rehearsal.STAGE_CHECK):
            continue
        if stage in (Rehearsal.STAGE_PREVIOUS_CHECK, *ROLLBACK_STAGES) and not has_worked:
            continue
        if stage not in CHECKS or stage_commands(snapshot, rehearsal, stage):
            return stage
    return None


def commands_of_checks_by_service(spec: stacks.RehearsalSpec) -> dict[str, list[str]]:
    """Returns the command of each check, by the short name of its service.

    A check given with `--rehearse-check` replaces all checks in `x-release.checks`."""
    if spec.check_service:
        return {spec.check_service: list(spec.check_command)}
    return {check.service: list(check.command) for check in spec.checks}


def stage_commands(snapshot: Snapshot, rehearsal: Release, stage: Stage) -> dict[str, list[str]]:
    """Returns the restore commands or checks that `stage` runs, by service name without the stack's prefix.

    On the previous release, a check is left out if that release lacks its service, or failed it before the update."""
    state, checks = rehearsal.rehearsal, commands_of_checks_by_service(rehearsal.rehearsal.spec)
    previous = {spec.name.removeprefix(f"{rehearsal.stack}_"): spec for spec in previous_specs(snapshot, rehearsal)}
    if stage == Rehearsal.STAGE_RESTORE:
        return {name: list(spec.clone.restore.args) for name, spec in previous.items() if spec.clone.restore.args}
    if stage == Rehearsal.STAGE_CHECK:
        return checks
    if stage == Rehearsal.STAGE_PREVIOUS_CHECK:
        earlier = (each.rehearsal for each in snapshot.releases.rehearsals_of(rehearsal.stack))
        if any(
            each.released_as == state.previous and commands_of_checks_by_service(each.spec) == checks
            for each in earlier
        ):
            return {}  # the previous release has passed these checks
    return {name: command for name, command in checks.items() if name in previous and name not in state.failed_checks}


def failed_checks(snapshot: Snapshot, rehearsal: Release) -> dict[str, types.Task]:
    """Returns the services whose checks have not completed in the current stage, each with the task of its check."""
    return {
        service: task
        for service in commands_of_checks_by_service(rehearsal.rehearsal.spec)
        if (job := service_named(snapshot, _job_name(rehearsal, service)))
        for task in snapshot.tasks.of_service(job.id)
        if task.status.state != types.TASK_STATE_COMPLETE
    }


def _job_name(rehearsal: Release, service: str) -> str:
    state = rehearsal.rehearsal
    purpose = "restore" if state.stage == Rehearsal.STAGE_RESTORE else f"check{state.stage}"
    name = f"{state.copy}_{service}-{purpose}"
    return name if len(name) <= MAX_NAME else f"{state.copy}_{crc32(name.encode()):x}"


def begin_stage_release(snapshot: Snapshot, rehearsal: Release, now: float, ids: IdSource) -> SubmittedRelease:
    """Begins the clone's release for the current stage. Raises SwarmError."""
    state, clone = rehearsal.rehearsal, stored_stack_or_empty(snapshot, rehearsal.rehearsal.copy).copy
    options = ReleaseOptions(commit=rehearsal.commit, team=rehearsal.team, actor=rehearsal.actor)
    if state.stage == Rehearsal.STAGE_ROLLBACK:
        first = copy_of(_release_with_number(snapshot, state.copy, state.first or 1))
        first.state = stacks.RELEASE_STATE_SERVED  # its tasks may have kept crashing during the migration
        return beginning.roll_back(
            ReleaseHistory(snapshot.with_changes([Update(first)]), state.copy, ids), first, options, now
        )
    if state.stage in CHECKS:
        jobs, logins = _command_jobs(snapshot, rehearsal, by_name(capture_stack(snapshot, state.copy), "service"))
        options = replace(options, logins=logins)
        return beginning.deploy(snapshot, Stack(state.copy, services=jobs), options, now, ids=ids)
    if state.stage == Rehearsal.STAGE_NEW:
        original, options = stack_of_release(snapshot, rehearsal), replace(options, pruning=rehearsal.pruning)
    else:
        original = ReleaseHistory(snapshot, rehearsal.stack, ids).known_good_stack_of(
            previous_release(snapshot, rehearsal)
        )
        options = replace(
            options,
            pruning=stacks.PRUNING_WHEN_WRITTEN,  # of the restore's jobs and network
            restores=0 if state.spec.from_backups else 1,  # a rollback runs no job
        )
    stack, _ = adapt_for_clone(snapshot, original, state.copy, clone)
    if state.stage == Rehearsal.STAGE_RESTORE:
        network = types.NetworkSpec(name=f"{state.copy}_swarm-restore", labels={STACK_LABEL: state.copy})
        jobs, logins = _command_jobs(snapshot, rehearsal, by_name(stack, "service"))
        for job in jobs:
            del job.task.networks[:], job.task.pre_start[:]  # only the command may use the open egress
            job.task.networks.add(network=network.name)
        stack = replace(stack, networks=[network], services=jobs)
    else:
        logins = []
        for spec in original.services:
            logins += _registry_logins(snapshot, rehearsal, spec.name, own_name(state.copy, rehearsal.stack, spec.name))
    return beginning.deploy(snapshot, stack, replace(options, logins=logins), now, ids=ids)


def adapt_for_clone(snapshot: Snapshot, stack: Stack, name: str, clone: stacks.StackCopy) -> tuple[Stack, list[str]]:
    """Returns the stack as the rehearsal's clone runs it, with notes and warnings.

    A failed update pauses, and does not roll back. No visitor reaches a rehearsal, so services update all their tasks
    at once. Only the members of a cluster, such as a replicated database, are still updated one after another."""
    stack, notes = deepcopy(stack), []
    for spec in stack.services:
        wanted = spec.clone.replicas if spec.clone.HasField("replicas") else replicas_of(spec) or 0
        if 0 < (room := _replica_limit_from_production(snapshot, spec)) < wanted:
            spec.clone.replicas = room
            notes.append(
                f"the clone has only {room} replicas of {spec.name}, "
                "because the original stack runs only that many and finds no node for the others"
            )
        if not is_job(spec):
            spec.update.failure_action = types.FAILURE_ACTION_PAUSE
            if not spec.ordered and (spec.routes or not written_data(spec)):
                for config in (spec.update, spec.rollback):
                    config.parallelism, config.all_at_once = 0, True
                    config.ClearField("delay")
        del spec.ports[:], spec.routes[:], spec.image_ports[:]
    made, warnings = isolated(stack, name, clone, current_objects(snapshot))
    for spec in made.services:
        if len(spec.name) > MAX_NAME:
            raise FailedPrecondition(
                f'the service name "{spec.name}" in the clone is too long; rename the stack or the service'
            )
    return made, [*notes, *warnings]


def _replica_limit_from_production(snapshot: Snapshot, spec: types.ServiceSpec) -> int:
    """Returns the number of running replicas in production if the scheduler finds no node for the rest, and otherwise 0.

    The clone asks for no more than that, so that a dead host does not fail every rehearsal."""
    service = service_named(snapshot, spec.name) or types.Service()
    wanted = list(filter(is_wanted, snapshot.tasks_except_on_silent_nodes(service.id)))
    return (
        sum(task.status.state == types.TASK_STATE_RUNNING for task in wanted) if any(map(is_unplaceable, wanted)) else 0
    )


def _command_jobs(
    snapshot: Snapshot, rehearsal: Release, specs: Mapping[str, types.ServiceSpec]
) -> tuple[list[types.ServiceSpec], list[stacks.ReleaseLogin]]:
    """Returns a job for each command of the current stage, and the registry logins of those jobs.

    Each job has the image and settings of its command's service. `specs` has the clone's services by name."""
    state, jobs, logins = rehearsal.rehearsal, [], []
    for service, command in stage_commands(snapshot, rehearsal, state.stage).items():
        original = f"{rehearsal.stack}_{service}"
        spec = specs.get(own_name(state.copy, rehearsal.stack, original))
        if spec is None:
            raise NotFound(
                f'the clone has no service "{service}" to run the command; '
                "name another service in --rehearse-check or x-release.checks"
            )
        job = command_job(types.Service(spec=spec), _job_name(rehearsal, service))
        job.labels.update(spec.labels)
        job.labels.pop(HOOK_LABEL, None)
        job.update.failure_action = types.FAILURE_ACTION_PAUSE
        job.task.container.args[:] = arguments_for(job.task.container, command)
        for check in state.spec.checks:
            if check.service == service and state.stage in CHECKS:
                check_author_may_run_job(snapshot, rehearsal, check, job)
        logins += _registry_logins(snapshot, rehearsal, original, job.name)
        jobs.append(job)
    return jobs, logins


def _registry_logins(snapshot: Snapshot, rehearsal: Release, original: str, name: str) -> list[stacks.ReleaseLogin]:
    """Returns the registry logins of the production service `original`, reassigned to the clone's service `name`."""
    stored = snapshot.table(kinds.SERVICE_LOGINS).get((service_named(snapshot, original) or types.Service()).id)
    given = [each.login for each in rehearsal.logins if each.service == original]
    return [stacks.ReleaseLogin(service=name, login=login) for login in (*(stored.logins if stored else ()), *given)]


def current_stage_release(snapshot: Snapshot, rehearsal: Release) -> Release:
    """Returns the clone's release for the current stage. Empty if it is gone."""
    return _release_with_number(snapshot, rehearsal.rehearsal.copy, rehearsal.rehearsal.awaited)


def previous_release(snapshot: Snapshot, rehearsal: Release) -> Release:
    """Returns the production release with which the clone starts, and to which it rolls back. Empty if it is gone."""
    return _release_with_number(snapshot, rehearsal.stack, rehearsal.rehearsal.previous)


def previous_specs(snapshot: Snapshot, rehearsal: Release) -> Sequence[types.ServiceSpec]:
    return previous_release(snapshot, rehearsal).contents.services


def new_specs(snapshot: Snapshot, rehearsal: Release) -> Sequence[types.ServiceSpec]:
    """Returns the specs of all services after the rehearsed release, including those that the release leaves unchanged."""
    named = {spec.name for spec in rehearsal.contents.services}
    staying = [spec for spec in previous_specs(snapshot, rehearsal) if not rehearsal.pruning and spec.name not in named]
    return [*staying, *rehearsal.contents.services]


def _release_with_number(snapshot: Snapshot, stack: str, number: int) -> Release:
    """The stack's release with this number. Empty if it is gone."""
    return snapshot.releases.with_number(stack, number) or Release()
