"""What a new task needs for its data: a lasting host name, and protection if it is a new version. Pure.

`agent.tasks.data` takes a database's snapshots, and reports what the new version did to the files.
`agent.tasks.snapshots` takes those of an application.
"""

import re
from collections.abc import Iterator, Sequence

from swarm.basics.names import SNAPSHOT_LABEL, STACK_LABEL, some_of
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.declarations import label_of, quorum_of
from swarm.specs.storage.volumes import is_directory, volume_mounts
from swarm.specs.storage.writers import written_paths, written_volumes
from swarm.v1 import types_pb2 as types

from orchestrator.core.queries.clones import clone_owning
from orchestrator.core.queries.update_status import is_paused, is_rollback
from orchestrator.core.services import databases
from orchestrator.core.services.update_defaults import failure_action
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import is_ended
from orchestrator.core.store.task_table import slot_key


def with_data_settings(snapshot: Snapshot, service: types.Service, new: types.Task) -> types.Task:
    """Sets `new.hostname`, `new.upgrade`, `new.snapshot_at` and `new.is_database`."""
    spec = (snapshot.revisions.get(new.revision_id) or service).spec
    if not databases.may_be_database(spec):
        return new
    # Without a limit, a team's service could take the memory of all other teams, and be killed last.
    is_bounded = bool(spec.task.limits.memory_bytes) or snapshot.teams.owner_of(spec.name) is None
    new.is_database = is_bounded and databases.is_database(snapshot, service)
    if service.keeps_hostnames and written_volumes(spec) and not partner_of(spec.task):
        key = spec.name.removeprefix(f"{spec.labels.get(STACK_LABEL, '')}_")  # so a clone has the same
        new.hostname = f"{re.sub('[^a-z0-9]', '-', key.lower())[:40]}-slot{new.slot or new.node_id[:8]}"
    slot = snapshot.tasks.in_slot(service.id, slot_key(new))
    ready = next((task for task in reversed(slot) if databases.was_ready(task, _spec_of(snapshot, task))), None)
    earlier = _spec_of(snapshot, ready) if ready else databases.renamed_from(snapshot, spec)
    if not (earlier and databases.is_other_version(earlier, spec)):
        return new
    attempts = slot[slot.index(ready) + 1 :] if ready else slot
    if databases.is_database(snapshot, service):
        new.upgrade.CopyFrom(_upgrade(snapshot, service, new, attempts))
        new.upgrade.listens = ready is None or bool(ready.status.open_ports)
        if ready and not new.expected.ports:
            new.expected.ports.extend(ready.status.open_ports)  # it gets no clients while it converts
            new.expected.has_deadline = True
    elif _protects_application(snapshot, service, new, attempts):
        new.snapshot_at.seconds = _released_at(snapshot, service, new) - 1  # no snapshot of a database has this name
    return new


def _spec_of(snapshot: Snapshot, task: types.Task) -> types.ServiceSpec:
    return (snapshot.revisions.get(task.revision_id) or types.ServiceRevision()).spec


def _upgrade(
    snapshot: Snapshot, service: types.Service, new: types.Task, attempts: Sequence[types.Task]
) -> types.DataUpgrade:
    """Decides whether a new task snapshots its data, and whether it restores it after a failure.

    `attempts` are the slot's tasks since the last ready one. Retries take no snapshots, which would displace the good one."""
    for task in reversed(attempts):
        is_repeated = task.revision_id == new.revision_id and task.status.data == types.DATA_OUTCOME_UNCHANGED
        if is_repeated or databases.may_have_written(task):
            at = task.upgrade.snapshot_at if task.upgrade.HasField("snapshot_at") else None
            return types.DataUpgrade(snapshot_at=at, takes_snapshot=task.upgrade.takes_snapshot and not is_ended(task))
    if _declines_snapshots(service.spec) or clone_owning(snapshot, service.spec.name):
        return types.DataUpgrade()
    is_over = is_paused(service) or service.update_status.state == types.UPDATE_STATE_COMPLETED
    rolls_back = failure_action(snapshot, service.spec) == types.FAILURE_ACTION_ROLLBACK and not is_over
    upgrade = types.DataUpgrade(takes_snapshot=True, restores=rolls_back and not quorum_of(service.spec))
    # The files that the last attempt has set aside may have the name of this second, or of the next.
    upgrade.snapshot_at.seconds = new.status.at.seconds + 2 * bool(attempts)
    return upgrade


def _protects_application(
    snapshot: Snapshot, service: types.Service, new: types.Task, attempts: Sequence[types.Task]
) -> bool:
    """Whether the application's volumes get snapshots before the new task starts.

    Rollbacks and retries take no snapshots, which would displace the good one."""
    is_retry = any(task.revision_id == new.revision_id and databases.may_have_written(task) for task in attempts)
    is_return = is_rollback(service) and new.revision_id == service.revision_id
    return not (is_retry or is_return or _declines_snapshots(service.spec) or clone_owning(snapshot, service.spec.name))


def _released_at(snapshot: Snapshot, service: types.Service, new: types.Task) -> int:
    """When the release or update of the new task was created.

    All its tasks get the same second, so that a volume which they share gets one snapshot."""
    release = snapshot.releases.last_of(service)
    if release is not None and any(each.revision_id == new.revision_id for each in release.services):
        return release.meta.created_at.seconds
    return (snapshot.revisions.get(new.revision_id) or service).meta.created_at.seconds


def _declines_snapshots(spec: types.ServiceSpec) -> bool:
    return label_of(spec, SNAPSHOT_LABEL) is False


def snapshot_warnings(snapshot: Snapshot, old: types.Service, spec: types.ServiceSpec) -> Iterator[str]:
    """Says beforehand if a service gets a new version without a snapshot of all its data."""
    if not (databases.may_be_database(spec) and databases.is_other_version(old.spec, spec)):
        return
    if _declines_snapshots(spec) and not databases.is_database(snapshot, old):
        return
    elsewhere = sorted(written_paths(spec))
    for mount in volume_mounts(spec.task):
        declared = snapshot.table(kinds.VOLUME).by_name(mount.source) or types.Volume()
        if not mount.read_only and not is_directory(mount.volume.spec, declared.spec):
            elsewhere.append(mount.source)
    if _declines_snapshots(spec):
        yield f"{spec.name} gets a new version without a snapshot of its data, because it has the label {SNAPSHOT_LABEL}=false"
    elif elsewhere:
        yield f"{spec.name} gets a new version without a snapshot of {some_of(elsewhere)}; only local volumes get one"
