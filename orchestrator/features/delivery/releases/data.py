"""Protects data during a release.

A release lets running migrations finish, and waits until the previous writer of a volume has stopped. An automatic
rollback does not return a database to an older version once a newer one has opened its data.
"""

from collections.abc import Collection, Iterator
from copy import deepcopy

from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import common_data, is_same_program, written_data
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Release, ReleasedService

from orchestrator.core.controllers.runs import active_task_of_unscheduled_job
from orchestrator.core.queries.roles import role_of
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.queries.update_status import is_automatic_rollback, is_paused
from orchestrator.core.services.databases import (
    downgrade_warning,
    has_current_revision_been_ready,
    has_only_added_files_since,
    last_writing_revision,
    may_be_database,
    may_convert_data,
    may_have_changed_data,
    removed_database_specs,
    rollback_endangers_data,
    runs_other_version_on_same_data,
)
from orchestrator.core.services.revisions import requires_new_tasks
from orchestrator.core.services.rollbacks import spec_after_rollback
from orchestrator.core.services.verdicts import last_successful_revision_id
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_confirmed_stopped, is_healthy, is_live, is_unplaceable
from orchestrator.features.delivery.releases.scope import protect_used_objects_from_pruning
from orchestrator.stacks.model import Stack


def interrupted_jobs(before: Snapshot, after: Snapshot, stack: str, pruned: Collection[str] = ()) -> list[str]:
    """Returns the names of the stack's running jobs that the change from `before` to `after` would interrupt.

    A job is interrupted if it is replaced or pruned, or if a service that it depends on or any database of the stack is
    replaced. `pruned` has the names of the services to remove."""
    services = services_of(before, stack)
    jobs = [service for service in services if active_task_of_unscheduled_job(before, service) is not None]
    if not jobs:
        return []
    replaced = [service for service in services if _interrupts_tasks_of(before, after, service)]
    names = {service.spec.name for service in replaced}
    has_database = any(may_convert_data(before, service) for service in replaced)
    return [
        job.spec.name
        for job in jobs
        if has_database or job.spec.name in {*names, *pruned} or names & {each.service for each in job.spec.depends_on}
    ]


def _interrupts_tasks_of(before: Snapshot, after: Snapshot, old: types.Service) -> bool:
    new = after.services[old.id]
    is_run_ended = new.runs != old.runs  # by a rollback
    return (
        new.removing
        or is_run_ended
        or requires_new_tasks(after.revisions[new.revision_id], before.revisions[old.revision_id])
    )


def find_previous_writer(snapshot: Snapshot, old: types.ServiceSpec, new: types.ServiceSpec) -> tuple[str, str] | None:
    """Finds another service of the stack with an old task that may still write to a volume or path that `new` adds to `old`.

    Returns the names of that service and of the volume or path, or None. A service is skipped if its current spec also
    writes there, or if it is being removed, because the scheduler waits for the tasks of removed services."""
    gained = written_data(new) - written_data(old)
    if not gained or is_job(new):
        return None
    mounting = {each.service_id for each in snapshot.revisions.may_mount(gained)}
    for service in sorted(filter(None, map(snapshot.services.get, mounting)), key=lambda each: each.spec.name):
        is_of_stack = STACK_LABEL in new.labels and service.spec.labels.get(STACK_LABEL) == new.labels[STACK_LABEL]
        if not is_of_stack or service.removing or service.spec.name == new.name:  # its own order of updates decides
            continue
        for task in snapshot.tasks.of_service(service.id):
            may_run = task.node_id and not task.run and not is_confirmed_stopped(task)
            revision = snapshot.revisions.get(task.revision_id)
            if may_run and revision and (sources := gained & written_data(revision.spec) - written_data(service.spec)):
                return service.spec.name, min(sources)
    return None


def spec_that_last_opened_data(snapshot: Snapshot, service: types.Service) -> types.ServiceSpec | None:
    """Returns the spec of the service's last revision that ran on its data, and so may have converted that data.

    Returns None if the service is not a database."""
    if not _is_database(snapshot, service):
        return None
    if is_automatic_rollback(service) and role_of(snapshot, service).is_undeclared:
        return service.spec  # its failure action has allowed that version to return
    revision = last_writing_revision(snapshot, service) or snapshot.revisions.get(
        last_successful_revision_id(snapshot, service)
    )
    return None if revision is None else revision.spec


def _is_database(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether a new version of the service may convert its data, as a database does.

    A renamed database is recognized by its data, even before it has opened a port."""
    stack = Stack(service.spec.labels.get(STACK_LABEL, ""), services=[service.spec])
    return may_convert_data(snapshot, service) or any(
        _service_taking_over_data(snapshot, stack, each) for each in removed_database_specs(snapshot, stack.name)
    )


def _service_taking_over_data(
    snapshot: Snapshot, stack: Stack, database: types.ServiceSpec
) -> types.ServiceSpec | None:
    """Returns the service of `stack` that takes over the data of `database`, or None.

    That is the service with the same name or, after a rename, another service that writes the same data."""
    if ("service", database.name) in stack.external:
        return None
    is_anonymous = not written_data(database)  # then its data stays with its name

    def is_writer(spec: types.ServiceSpec) -> bool:
        return is_anonymous or may_be_database(spec)

    if namesake := next((spec for spec in stack.services if spec.name == database.name and is_writer(spec)), None):
        return namesake
    beside = _services_released_with(
        snapshot, stack.name, database.name
    )  # these only share its data, for example to back it up
    others = (spec for spec in stack.services if spec.name not in beside and is_writer(spec))
    renamed = [spec for spec in others if common_data(spec, database)]
    return max(renamed, key=lambda spec: is_same_program(spec, database), default=None)


def _services_released_with(snapshot: Snapshot, stack: str, name: str) -> set[str]:
    """Returns the names of all services in the stack's releases that contain the service `name`."""
    releases = ({spec.name for spec in each.contents.services} for each in snapshot.releases.named(stack))
    return {other for names in releases if name in names for other in names}


def would_replace_starting_database(snapshot: Snapshot, stack: Stack, *, is_late: bool) -> bool:
    """Whether a new version of a database is still starting, and `stack` would replace it with another version.

    A rollback must then wait, because the new version may be converting the data. `is_late` means that the release has
    waited past its timeout. In that case, only tasks whose process has already started make the result true."""
    for service in services_of(snapshot, stack.name):
        if service.waiting or service.stopped or is_paused(service) or not _is_database(snapshot, service):
            continue
        heir = _service_taking_over_data(snapshot, stack, service.spec)
        if (
            heir is None
            or not runs_other_version_on_same_data(heir, service.spec)
            or has_current_revision_been_ready(snapshot, service)
        ):
            continue
        tasks = list(filter(is_live, snapshot.tasks.of_service(service.id)))
        own = [task for task in tasks if task.revision_id == service.revision_id]
        is_starting = any(may_have_changed_data(task) and not is_healthy(task) for task in own)
        if is_starting or (tasks and not is_late and not any(map(is_unplaceable, own))):
            return True
    return False


def prevent_databases_with_other_version(snapshot: Snapshot, stack: Stack) -> dict[str, str]:
    """Edits the rollback's `stack` so that each database keeps the version that last ran on its data.

    An older version may be unable to read that data. Returns a warning for each such database, by service name."""
    warnings = {}
    for spec, opened in _databases_with_other_version(snapshot, stack):
        spec.CopyFrom(with_task_spec_of(spec, opened))
        protect_used_objects_from_pruning(snapshot, stack, spec)
        warnings[spec.name] = (
            f"{spec.name} keeps its new version ({opened.task.container.image}), because that may have converted its data;\n"
            "  to return to the old version anyway, deploy Compose files that name the old image"
        )
    return warnings


def with_task_spec_of(spec: types.ServiceSpec, opened: types.ServiceSpec) -> types.ServiceSpec:
    """Returns a copy of `spec` with the task spec of `opened`, the version of the database that last ran on the data.

    The copy keeps the networks of `spec`, so a renamed database is reached under its old name again."""
    made = deepcopy(spec)
    made.task.CopyFrom(opened.task)
    del made.task.networks[:]
    made.task.networks.extend(spec.task.networks)
    return made


def fallback_spec(snapshot: Snapshot, rollback: Release, entry: ReleasedService) -> types.ServiceSpec | None:
    """Returns the spec that a service goes back to if the rollback breaks it: the one that worked before the rollback.

    Returns None if there is no such spec, if that spec could damage the data, or if the update that failed was started by
    another command and not by the rollback."""
    service = snapshot.services[entry.id]
    if service.update_status.state == types.UPDATE_STATE_PAUSED:
        return None  # the update of another command has failed, and not the rollback
    if worked := snapshot.revisions.get(entry.worked_revision_id):
        stays = rollback_endangers_data(snapshot, service, worked.spec) and has_current_revision_been_ready(
            snapshot, service
        )
        return None if stays else spec_after_rollback(snapshot, service, worked)[0]
    for opened in rollback.opened:  # the rollback has renamed it
        is_heir = (
            _service_taking_over_data(snapshot, Stack(rollback.stack, services=[service.spec]), opened) is not None
        )
        if (
            is_heir
            and runs_other_version_on_same_data(service.spec, opened)
            and not has_current_revision_been_ready(snapshot, service)
        ):
            return with_task_spec_of(service.spec, opened)
    return None


def downgrade_warnings(snapshot: Snapshot, stack: Stack) -> list[str]:
    return [downgrade_warning(spec) for spec, _ in _databases_with_other_version(snapshot, stack)]


def _databases_with_other_version(
    snapshot: Snapshot, stack: Stack
) -> Iterator[tuple[types.ServiceSpec, types.ServiceSpec]]:
    """Finds the databases that `stack` would run with another version than the one that last ran on their data.

    Yields pairs: the spec in `stack`, and the spec of that last version."""
    running = (
        (spec_that_last_opened_data(snapshot, service), service) for service in services_of(snapshot, stack.name)
    )
    removed = ((opened, None) for opened in removed_database_specs(snapshot, stack.name))
    seen: set[str] = set()
    for opened, service in (*running, *removed):
        if opened and (heir := _service_taking_over_data(snapshot, stack, opened)) and heir.name not in seen:
            seen.add(heir.name)
            if runs_other_version_on_same_data(heir, opened) and not (
                service and _has_only_added_files(snapshot, service, heir)
            ):
                yield heir, opened


def _has_only_added_files(snapshot: Snapshot, service: types.Service, earlier: types.ServiceSpec) -> bool:
    """Whether the service has only added files to its volumes since the version `earlier`, so that it can return to it.

    The result is false for a service that is known to be a database or an application: the files are consulted only if
    the role of the service is undeclared.
    It is also false if no task has run, because then nothing shows what happened to the data."""
    has_run = any(map(may_have_changed_data, snapshot.tasks.of_service(service.id)))
    return (
        has_run and role_of(snapshot, service).is_undeclared and has_only_added_files_since(snapshot, service, earlier)
    )
