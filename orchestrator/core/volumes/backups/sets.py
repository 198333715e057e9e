"""Decides which volumes are backed up together, and when. Pure.

The volumes of a stack that have the same schedule form a group. In a cluster such as etcd (label `swarm.quorum`), the
members' volumes are in one group, whatever their schedules are. If one volume of a group is due, all are backed up at one
instant. These backups are a *backup set*. Volumes that cannot be backed up are left out, and the set is partial. A volume
whose backup failed is retried alone, so that the retries do not pause the containers of the other volumes every few minutes.
When all can be backed up again, a complete set follows at once.
"""

from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarm.basics.clock import is_ahead, seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.storage.backups import SCHEDULE
from swarm.v1.types_pb2 import Volume

from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.restores import is_half_restored
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.backups.dates import last_backup_at
from orchestrator.core.volumes.backups.schedule import backup_due_at, scheduled_backup_at, why_backup_cannot_start
from orchestrator.core.volumes.contents import known_contents
from orchestrator.core.volumes.members import written_volume_names_by_quorum
from orchestrator.core.volumes.primary_nodes import services_using_volume
from orchestrator.stacks.states import has_outcome

RELEASE_WAIT = 600.0  # seconds for which a release delays backups; its data may fit neither it nor the one before


class BackupOwner(NamedTuple):
    """The owner of a set of backups: a stack, or else the service that uses the volume, or else the volume."""

    name: str
    is_stack: bool = False


class DueBackupSet(NamedTuple):
    """Volumes that should be backed up now, at one instant. `is_partial` if some volumes of their group are missing."""

    stack: str  # empty if the volumes belong to none
    volumes: Sequence[Volume]
    is_partial: bool = False


def backup_owner_of(snapshot: Snapshot, volume: Volume) -> BackupOwner:
    """The stack, service or volume under whose name the volume is backed up together with others.

    The volume's stack label is trusted only if the volume's name begins with `STACK_`. Any user can write a label, but
    only the team that owns the stack can give a volume such a name."""
    name, stack = volume.spec.name, volume.spec.labels.get(STACK_LABEL)
    if stack and name.startswith(f"{stack}_"):
        return BackupOwner(stack, is_stack=True)
    specs = [each.spec for each in services_using_volume(snapshot, volume)]
    if stacks := sorted(filter(None, (spec.labels.get(STACK_LABEL) for spec in specs))):
        return BackupOwner(stacks[0], is_stack=True)
    return BackupOwner(min((spec.name for spec in specs), default=name))


def stack_volumes_with_backup_target(snapshot: Snapshot, stack: str) -> list[Volume]:
    return [
        each
        for each in _volumes_with_backup_target(snapshot)
        if backup_owner_of(snapshot, each) == BackupOwner(stack, is_stack=True)
    ]


def backup_groups(snapshot: Snapshot) -> Iterator[tuple[BackupOwner, list[Volume]]]:
    """The volumes that are backed up together, with their owner. Leaves out the volumes that have no data yet."""
    found: dict[tuple[BackupOwner, str], list[Volume]] = defaultdict(list)
    schedules = {
        each.spec.name: each.spec.backups.schedule or SCHEDULE for each in _volumes_with_backup_target(snapshot)
    }
    for names in written_volume_names_by_quorum(snapshot).values():
        if members := sorted(names & schedules.keys()):
            schedules |= dict.fromkeys(members, schedules[members[0]])
    for volume in _volumes_with_backup_target(snapshot):
        if _has_data(snapshot, volume) or not why_backup_cannot_start(snapshot, volume):
            found[backup_owner_of(snapshot, volume), schedules[volume.spec.name]].append(volume)
    return ((owner, volumes) for (owner, _), volumes in found.items())


def last_complete_set_at(volumes: Sequence[Volume], now: float) -> float:
    """The wall-clock time at which all these volumes were last backed up at one instant, or 0.

    For a single volume, any backup will do."""
    if len(volumes) == 1:
        return last_backup_at(volumes[0].backup, now)
    date = max(set.intersection(*({each.at.seconds for each in volume.backup.sets} for volume in volumes)), default=0)
    if not is_ahead(date, now):
        return date
    return min(last_backup_at(each.backup, now) if each.backup.contents_at.seconds == date else 0.0 for each in volumes)


def due_backup_sets(snapshot: Snapshot, now: float) -> Iterator[DueBackupSet]:
    """The sets of volumes whose backup is due. `now` is the wall-clock time."""
    due = [each for each in _volumes_with_backup_target(snapshot) if backup_due_at(snapshot, each) <= now]
    if not due and not any(map(_needs_catch_up_backup_with_group, _volumes_with_backup_target(snapshot))):
        return
    for owner, volumes in backup_groups(snapshot):
        stack = owner.name if owner.is_stack else ""
        if _is_stack_being_released_or_restored(snapshot, stack, now):
            continue
        able = [each for each in volumes if not why_backup_cannot_start(snapshot, each)]
        is_partial = len(able) < len(volumes)
        has_recovered = (
            not is_partial
            and any(map(_needs_catch_up_backup_with_group, able))
            and not any(each.backup.problem for each in able)
        )
        if has_recovered or any(scheduled_backup_at(snapshot, each) <= now for each in able):
            yield DueBackupSet(stack, able, is_partial)
        else:
            yield from (
                DueBackupSet(stack, [each], len(volumes) > 1) for each in able if backup_due_at(snapshot, each) <= now
            )


def _has_data(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the volume has files, according to the managers' record, its backups, or the nodes' reports."""
    is_known = volume.home.filled or volume.backup.HasField("contents_at")
    return is_known or any(not each.is_empty for each in known_contents(snapshot, volume.spec.name))


def _volumes_with_backup_target(snapshot: Snapshot) -> list[Volume]:
    found = (each for each in snapshot.table(kinds.VOLUME) if each.spec.backups.target)
    return sorted(found, key=lambda volume: volume.spec.name)


def _needs_catch_up_backup_with_group(volume: Volume) -> bool:
    """Whether the volume's newest backup was made without the rest of its group, so that a backup of all is due at once.

    False if the last attempt could back up the group's volumes only one by one (`set_problem`). The next attempt then waits
    for the schedule."""
    status = volume.backup
    is_in_set = bool(status.sets) and status.sets[-1].at.seconds >= status.contents_at.seconds
    return status.HasField("contents_at") and not (is_in_set or status.set_problem)


def _is_stack_being_released_or_restored(snapshot: Snapshot, stack: str, now: float) -> bool:
    unfinished = (each for each in snapshot.releases.named(stack) if not has_outcome(each))
    is_releasing = any(now < seconds_of(each.meta.created_at) + RELEASE_WAIT for each in unfinished)
    return is_releasing or is_half_restored(snapshot, stored_stack_or_empty(snapshot, stack))
