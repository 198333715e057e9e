"""Tells databases from applications, and says whether a version has opened its data. Pure.

A new version of a database may convert its files, and the old one may then fail on them. An application that keeps uploads in
a volume has no such format, and belongs with its workers.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.basics.names import DATABASE_LABEL, PREDEFINED_NETWORKS, STACK_LABEL
from swarm.rules.task_causes import cause_of
from swarm.specs.containers.health import has_check
from swarm.specs.manifests import is_hook
from swarm.specs.scheduling.declarations import label_of
from swarm.specs.scheduling.modes import is_job
from swarm.specs.storage.writers import common_data, written_data, written_paths
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.clones import clone_owning
from orchestrator.core.queries.restarts import exited_by_itself, running_seconds
from orchestrator.core.services.update_defaults import DATABASE_PORTS, monitor_period
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import has_run, is_confirmed_stopped, is_live

_WEB_PORTS = frozenset((80, 443))
_FRAMEWORK_PORTS = frozenset(
    (3000, 4000, 5000, 8000, 8080, 8443)
)  # the defaults of web frameworks; some databases use them


def may_be_database(spec: types.ServiceSpec) -> bool:
    return not is_job(spec) and bool(written_data(spec))


class DataRole(NamedTuple):
    is_database: bool
    reason: str = ""  # empty if it writes no data
    is_guess: bool = False  # nothing but its data speaks for a database
    is_like_site: bool = False  # a guess, although it publishes only the usual ports of web applications

    @property
    def is_known_database(self) -> bool:
        return self.is_database and not self.is_guess

    @property
    def shares_files(self) -> bool:
        """Whether its replicas expect the same files. Releases may treat a site like a database, because it can have a database
        file. Its replicas still belong together."""
        return not self.is_database or self.is_like_site

    def __str__(self) -> str:
        return self.reason and f"{'a database' if self.is_database else 'an application'}: {self.reason}"


def is_database(snapshot: Snapshot, service: types.Service) -> bool:
    return role_of(snapshot, service).is_database


def role_of(snapshot: Snapshot, service: types.Service) -> DataRole:
    """Whether the service is a database, and why.

    A service that writes data is a database, unless something shows that it is an application."""
    spec = service.spec
    if not may_be_database(spec):
        return DataRole(False)
    if (said := label_of(spec, DATABASE_LABEL)) is not None:
        return DataRole(said, f"its label {DATABASE_LABEL} says so")
    ports = {port for task in snapshot.tasks.of_service(service.id) for port in _ports_of(task)}
    published = {port.target_port for port in spec.ports}
    ports |= published
    if known := DATABASE_PORTS & ports:
        return DataRole(True, f"it uses port {min(known)}")
    if sign := next(_signs_of_application(snapshot, service, ports), ""):
        return DataRole(False, sign)
    is_like_site = bool(published) and published <= _WEB_PORTS | _FRAMEWORK_PORTS
    return DataRole(True, f"it writes to {min(written_data(spec))}", is_guess=True, is_like_site=is_like_site)


def expected_role(snapshot: Snapshot, service: types.Service) -> DataRole:
    """The service's role as it is shown to users.

    A worker that has not run yet is protected like a database, but only until it shows that it opens no port."""
    role, spec = role_of(snapshot, service), service.spec
    is_unknown = not _has_been_seen(snapshot, service) and label_of(spec, DATABASE_LABEL) is None
    if role.is_database and is_unknown and not spec.ports and _is_like_worker(snapshot, spec):
        return DataRole(False, "it is a background worker, unless it opens a port")
    return role


def _signs_of_application(snapshot: Snapshot, service: types.Service, ports: set[int]) -> Iterator[str]:
    spec = service.spec
    entrances = (spec, _original_of(snapshot, spec))  # a clone loses its domains and published ports
    is_published = any(each.ports for each in entrances)
    if any(each.routes for each in entrances):
        yield "it has a domain"
    if ports and ports <= _WEB_PORTS:
        yield "it is a web server"
    # No port is not enough: a database may open its port late.
    if _is_like_worker(snapshot, spec) and _has_been_seen(snapshot, service) and not ports:
        yield "it accepts no connections"
    if _is_client(snapshot, spec) and is_published and not _is_needed(snapshot, spec):
        yield "it is a client of other services"


def _has_been_seen(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether a task has shown which ports it opens."""
    return any(was_ready(task, service.spec) for task in snapshot.tasks.of_service(service.id))


def _is_like_worker(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    is_of_sites = (_is_written_by_site(snapshot, spec, source) for source in written_data(spec))
    return (_is_client(snapshot, spec) or all(is_of_sites)) and _may_be_worker(snapshot, spec)


def _is_written_by_site(snapshot: Snapshot, spec: types.ServiceSpec, source: str) -> bool:
    """Whether a service of its stack that has a domain writes to this volume or path."""
    is_clone = clone_owning(snapshot, spec.name) is not None  # then only the originals have domains
    mounting = snapshot.services.may_mount(source) if is_clone else snapshot.services.routed_with_mount(source)
    stack, others = spec.labels.get(STACK_LABEL), (each.spec for each in mounting)
    sites = (each for each in others if each.labels.get(STACK_LABEL) == stack and _original_of(snapshot, each).routes)
    return bool(stack) and any(source in written_data(site) for site in sites)


def _may_be_worker(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    """Whether no service depends on this one, and its ports can be seen.

    Nodes know the ports of a task only if it has a network of its own."""
    return not _is_needed(snapshot, spec) and not any(
        each.network in PREDEFINED_NETWORKS for each in spec.task.networks
    )


def _is_needed(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    dependents = snapshot.services.depending_on(spec.labels.get(STACK_LABEL, ""), spec.name)
    return not all(is_hook(each.spec) for each in dependents)


def _is_client(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    awaited = (snapshot.services.by_name(each.service) for each in spec.depends_on)
    return any(each is None or not is_hook(each.spec) for each in awaited)  # all workloads wait for hooks


def _original_of(snapshot: Snapshot, spec: types.ServiceSpec) -> types.ServiceSpec:
    """The spec itself, unless it is in a clone whose original has that service."""
    if (clone := clone_owning(snapshot, spec.name)) is None:
        return spec
    original = snapshot.services.by_name(clone.copy.source + spec.name.removeprefix(clone.spec.name))
    return spec if original is None else original.spec


def removed_databases(snapshot: Snapshot, stack: str) -> list[types.ServiceSpec]:
    """The specs of the databases that releases have removed from the stack, the last one first."""
    return [spec for release in reversed(snapshot.releases.of_stack(stack)) for spec in release.opened]


def renamed_from(snapshot: Snapshot, spec: types.ServiceSpec) -> types.ServiceSpec | None:
    removed = removed_databases(snapshot, spec.labels.get(STACK_LABEL, ""))
    return next((each for each in removed if common_data(each, spec)), None)


def _ports_of(task: types.Task) -> set[int]:
    return {*task.status.open_ports, *task.expected.ports}


def opened_revision(snapshot: Snapshot, service: types.Service) -> types.ServiceRevision | None:
    """A revision of the version that may have written last. The current one, if that holds for any slot."""
    slots = (_opened_by(snapshot, tasks) for _, tasks in snapshot.tasks.slots(service.id))
    return max(filter(None, slots), key=lambda each: (each.id == service.revision_id, each.number), default=None)


def _opened_by(snapshot: Snapshot, slot: Sequence[types.Task]) -> types.ServiceRevision | None:
    """The revision that may have written last in this slot, or None.

    Among the revisions of one version, it prefers one that became ready."""
    last = None
    for task in reversed(slot):
        revision = snapshot.revisions.get(task.revision_id)
        if revision is None or not may_have_written(task):
            continue
        if last is not None and is_other_version(last.spec, revision.spec):
            break
        if was_ready(task, revision.spec):
            return revision
        last = last or revision
    return last


def may_have_written(task: types.Task) -> bool:
    """Whether it may have started, unless its node has found the files as they were. Databases convert before they listen."""
    status = task.status
    if status.data:
        return status.data == types.DATA_OUTCOME_CHANGED
    if not is_confirmed_stopped(task) or status.state == types.TASK_STATE_ORPHANED:
        may_start = status.state == types.TASK_STATE_READY and task.desired_state == types.TASK_STATE_RUNNING
        return may_start or status.state >= types.TASK_STATE_STARTING
    was_lost = status.state == types.TASK_STATE_SHUTDOWN and cause_of(status) == types.TASK_CAUSE_HOST_RESTARTED
    return has_run(task) or bool(status.health) or was_lost or cause_of(status) == types.TASK_CAUSE_STEP_FAILED


def has_been_ready(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether the current revision has opened the data, and became ready on it."""
    own = (task for task in snapshot.tasks.of_service(service.id) if task.revision_id == service.revision_id)
    began = seconds_of(service.update_status.started_at)  # a rollback returns to a revision that has old tasks
    return any(
        was_ready(task, service.spec) and (is_live(task) or seconds_of(task.meta.created_at) >= began) for task in own
    )


def was_ready(task: types.Task, spec: types.ServiceSpec) -> bool:
    """Whether the task became ready on its data.

    A task without checks and ports counts as running at once, so one that exits early shows nothing."""
    if task.status.data in (types.DATA_OUTCOME_UNCHANGED, types.DATA_OUTCOME_RESTORED):
        return False  # it left no trace
    container = spec.task.container
    is_checked = has_check(container.health) or has_check(container.readiness) or bool(_ports_of(task))
    has_lasted = not exited_by_itself(task) or running_seconds(task) > monitor_period(spec.update)
    return task.status.HasField("running_since") and (is_checked or has_lasted)


def has_opened_data(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether `opened_revision` is the current one."""
    opened = opened_revision(snapshot, service)
    return opened is not None and opened.id == service.revision_id


def is_other_version(one: types.ServiceSpec, other: types.ServiceSpec) -> bool:
    """Whether the two would run different programs on the same data. Other settings, such as variables, change no format."""
    first, second = one.task.container, other.task.container
    is_pinned = first.image_digest and second.image_digest
    is_same_image = first.image_digest == second.image_digest if is_pinned else first.image == second.image
    is_same = is_same_image and (first.command, first.args) == (second.command, second.args)
    is_same_service = one.name == other.name
    return not is_same and bool(
        common_data(one, other) or (is_same_service and written_paths(one) & written_paths(other))
    )


def endangers_data(snapshot: Snapshot, service: types.Service, earlier: types.ServiceSpec) -> bool:
    """Whether a return to `earlier` would give it data that the current version of a database has opened."""
    return (
        is_other_version(service.spec, earlier)
        and is_database(snapshot, service)
        and has_opened_data(snapshot, service)
    )


def downgrade_warning(earlier: types.ServiceSpec) -> str:
    image, digest = earlier.task.container.image, earlier.task.container.image_digest
    if digest and ":" not in image.rpartition("/")[2]:  # all its versions have this name
        image += f"@{digest.partition(':')[2][:7]}"
    return f"{earlier.name} returns to an earlier version ({image}), which may not read what the later one has written"
