"""Gives a new task with data a stable host name, a longer start timeout, and a volume snapshot before a new version. Pure.

`agent.tasks.data` takes the volume snapshots that a failed update restores, and reports whether the new version changed
the files. `agent.tasks.snapshots` takes the volume snapshots that only a user can restore.

A *volume snapshot* saves the files of a volume on its node. A *release* is one deployment of a stack.
"""

import re
from collections.abc import Iterator, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import SNAPSHOT_LABEL, STACK_LABEL, some_of
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.declarations import label_of, quorum_of
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.volumes import is_directory, volume_mounts
from swarm.specs.storage.writers import written_paths, written_volumes
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.roles import Role, has_data, may_keep_data, role_of
from orchestrator.core.queries.update_status import is_paused, is_rollback
from orchestrator.core.services import databases
from orchestrator.core.services.update_defaults import effective_failure_action
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_ended, is_live
from orchestrator.core.store.task_table import slot_key


def may_lose_last_on_full_host(snapshot: Snapshot, spec: types.ServiceSpec) -> bool:
    """Whether a database with this spec gets priority over other tasks (`Task.is_database`).

    A team's database needs a memory limit. Otherwise it could take the memory of all other teams, and be killed last."""
    return bool(spec.task.limits.memory_bytes) or snapshot.teams.owner_of(spec.name) is None


class DataSettings:
    """Fills in the settings that new tasks of one service need for their data. Valid for one store snapshot."""

    def __init__(self, snapshot: Snapshot, service: types.Service) -> None:
        self._snapshot, self._service = snapshot, service
        self._role = role_of(snapshot, service) if may_keep_data(snapshot, service) else None
        self._has_data = self._role is not None and has_data(snapshot, service)

    def add_settings_to(self, new: types.Task) -> types.Task:
        """Sets a new task's host name and start timeout, and whether it takes a volume snapshot. Changes and returns `new`."""
        snapshot, service, role = self._snapshot, self._service, self._role
        if role is None:
            return new
        spec = (snapshot.revisions.get(new.revision_id) or service).spec
        new.is_database = role.is_database and may_lose_last_on_full_host(snapshot, spec)
        if service.keeps_hostnames and written_volumes(spec) and not partner_of(spec.task):
            key = spec.name.removeprefix(f"{spec.labels.get(STACK_LABEL, '')}_")  # so a clone has the same
            new.hostname = f"{re.sub('[^a-z0-9]', '-', key.lower())[:40]}-slot{new.slot or new.node_id[:8]}"
        slot = _tasks_that_determine_data_version(service, new, snapshot.tasks.in_slot(service.id, slot_key(new)))
        ready = next(
            (
                task
                for task in reversed(slot)
                if databases.was_ready_and_may_have_written(task, _spec_of(snapshot, task))
            ),
            None,
        )
        if self._has_data and role.is_database and not role.is_recorded:
            new.expected.has_no_timeout = True
        elif self._has_data and ready and (new.desired_state == types.TASK_STATE_READY or not is_live(ready)):
            new.expected.least_timeout = 2 * ready.status.start_seconds
        earlier = _spec_of(snapshot, ready) if ready else databases.spec_before_rename(snapshot, spec)
        if earlier and databases.runs_other_version_on_same_data(earlier, spec):
            self._protect_data_from_new_version(new, role, ready, slot[slot.index(ready) + 1 :] if ready else slot)
        return new

    def _protect_data_from_new_version(
        self, new: types.Task, role: Role, ready: types.Task | None, attempts: Sequence[types.Task]
    ) -> None:
        """Gives the first task of a new version a volume snapshot, and the ports that it must open to be ready.

        `ready` is the slot's last task that became ready, and `attempts` are the tasks since."""
        snapshot, service = self._snapshot, self._service
        may_restore = role.is_database or (role.is_undeclared and not _has_other_volume_writers(snapshot, service))
        if self._has_data and may_restore:
            new.upgrade.CopyFrom(_plan_data_upgrade(snapshot, service, new, attempts))
        elif self._has_data and _gets_volume_snapshot_of_release(snapshot, service, new, attempts):
            # A volume snapshot is named after its time. No database's snapshot has this one.
            new.snapshot_at.seconds = _release_or_revision_created_at(snapshot, service, new) - 1
        if role.is_application:
            return
        new.upgrade.is_undeclared = role.is_undeclared
        new.upgrade.listens = ready is None or bool(ready.status.open_ports)
        if ready and not new.expected.ports and self._has_data:
            new.expected.ports.extend(ready.status.open_ports)  # it gets no clients while it converts
            new.expected.has_deadline = True


def _tasks_that_determine_data_version(
    service: types.Service, new: types.Task, slot: Sequence[types.Task]
) -> list[types.Task]:
    """The tasks of the slot that show which version of the service last used the slot's data.

    A task that ended while an older one kept running is left out, because the older one wrote later. But earlier attempts
    to run the revision of `new` in the current update are always included."""
    began = seconds_of(service.update_status.started_at)
    retried = {
        task.id for task in slot if task.revision_id == new.revision_id and seconds_of(task.meta.created_at) >= began
    }
    return [task for task in slot if task.id in retried or not databases.was_outlived_by_older_task(task, slot)]


def _has_other_volume_writers(snapshot: Snapshot, service: types.Service) -> bool:
    """Whether other tasks write to one of the service's named volumes.

    A volume snapshot could then never be restored, because that would undo their writes too."""
    names = {name for name in written_volumes(service.spec) if ".Task.Slot" not in name}
    others = (each for name in names for each in snapshot.services.may_mount(name) if each.id != service.id)
    return bool(names) and (
        most_replicas(service.spec) > 1 or any(names & written_volumes(each.spec) for each in others)
    )


def _spec_of(snapshot: Snapshot, task: types.Task) -> types.ServiceSpec:
    return (snapshot.revisions.get(task.revision_id) or types.ServiceRevision()).spec


def _plan_data_upgrade(
    snapshot: Snapshot, service: types.Service, new: types.Task, attempts: Sequence[types.Task]
) -> types.DataUpgrade:
    """Decides whether a new task takes a volume snapshot before it starts, and whether a failure restores that snapshot.

    A retry takes no new volume snapshot, because that would displace the one from before the first attempt."""
    for task in reversed(attempts):
        is_repeated = task.revision_id == new.revision_id and task.status.data == types.DATA_OUTCOME_UNCHANGED
        if is_repeated or databases.may_have_changed_data(task):
            at = task.upgrade.snapshot_at if task.upgrade.HasField("snapshot_at") else None
            return types.DataUpgrade(snapshot_at=at, takes_snapshot=task.upgrade.takes_snapshot and not is_ended(task))
    if _has_volume_snapshots_off(service.spec) or find_owning_clone(snapshot, service.spec.name):
        return types.DataUpgrade()
    is_over = is_paused(service) or service.update_status.state == types.UPDATE_STATE_COMPLETED
    rolls_back = effective_failure_action(snapshot, service.spec) == types.FAILURE_ACTION_ROLLBACK and not is_over
    upgrade = types.DataUpgrade(takes_snapshot=True, restores=rolls_back and not quorum_of(service.spec))
    # The files that the last attempt has saved may be named after this second, or the next.
    upgrade.snapshot_at.seconds = new.status.at.seconds + 2 * bool(attempts)
    return upgrade


def _gets_volume_snapshot_of_release(
    snapshot: Snapshot, service: types.Service, new: types.Task, attempts: Sequence[types.Task]
) -> bool:
    """Whether the service's volumes get the volume snapshot that is taken once for all tasks of the release.

    Rollbacks and retries take none, because it would displace the one from before the new version."""
    is_retry = any(task.revision_id == new.revision_id and databases.may_have_changed_data(task) for task in attempts)
    is_return = is_rollback(service) and new.revision_id == service.revision_id
    return not (
        is_retry
        or is_return
        or _has_volume_snapshots_off(service.spec)
        or find_owning_clone(snapshot, service.spec.name)
    )


def _release_or_revision_created_at(snapshot: Snapshot, service: types.Service, new: types.Task) -> int:
    """When the release or update of the new task was created.

    All its tasks get the same second, so that a volume which they share gets one snapshot."""
    release = snapshot.releases.newest_with_service(service)
    if release is not None and any(each.revision_id == new.revision_id for each in release.services):
        return release.meta.created_at.seconds
    return (snapshot.revisions.get(new.revision_id) or service).meta.created_at.seconds


def _has_volume_snapshots_off(spec: types.ServiceSpec) -> bool:
    return label_of(spec, SNAPSHOT_LABEL) is False


def missing_volume_snapshot_warnings(snapshot: Snapshot, old: types.Service, spec: types.ServiceSpec) -> Iterator[str]:
    """Warns if a service that may be a database gets a new version, and some of its data gets no volume snapshot first."""
    if not (databases.may_be_database(spec) and databases.runs_other_version_on_same_data(old.spec, spec)):
        return
    if _has_volume_snapshots_off(spec) and not databases.may_convert_data(snapshot, old):
        return
    elsewhere = sorted(written_paths(spec)) if has_data(snapshot, old) else []
    for mount in volume_mounts(spec.task):
        declared = snapshot.table(kinds.VOLUME).by_name(mount.source) or types.Volume()
        if not mount.read_only and not is_directory(mount.volume.spec, declared.spec):
            elsewhere.append(mount.source)
    if _has_volume_snapshots_off(spec):
        yield f"{spec.name} is upgraded without a snapshot of its data, because it has the label {SNAPSHOT_LABEL}=false"
    elif elsewhere:
        yield f"{spec.name} is upgraded without a snapshot of {some_of(elsewhere)}; only local volumes get one"
