"""Reports scheduled backups that failed, are overdue, or stayed on a volume's former node.

Also reports related volumes that were not backed up at the same instant, and stack restores that are in progress or failed.
"""

import math
from collections.abc import Iterator

from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.names import some_of
from swarm.specs.scheduling.schedules import show_time
from swarm.specs.storage.backups import left_behind
from swarm.text.advice import swarmctl
from swarm.v1.overview_pb2 import BackupAge, Finding
from swarm.v1.stacks_pb2 import Stack, StackRestore
from swarm.v1.types_pb2 import Volume

from orchestrator.core.queries.restores import (
    describe_restore_wait,
    is_half_restored,
    is_restore_running,
    services_stopped_by_restore,
)
from orchestrator.core.queries.standby import is_on_standby
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.backups.dates import last_backup_with_all_images_at
from orchestrator.core.volumes.backups.schedule import (
    backup_due_at,
    objects_with_backup_target,
    why_backup_cannot_start,
)
from orchestrator.core.volumes.backups.sets import backup_groups, last_complete_set_at
from orchestrator.features.findings.causes import cause, caused_by
from orchestrator.features.findings.finding import CRITICAL, NOTE, Kind, finding

LATE = 3600.0  # seconds after its planned time at which a backup is reported as missing


def backup_findings(snapshot: Snapshot, now: float) -> Iterator[Finding]:
    """Reports the problems of backups. `now` is the wall-clock time."""
    if is_on_standby(snapshot.cluster):
        return  # that has a finding of its own
    for subject in objects_with_backup_target(snapshot):
        if not isinstance(subject, Volume):
            type_, name, what = "swarm", "", "The swarm's state was"
            other_way = "choose another target: " + swarmctl("swarm update --backup-to TARGET")
        elif subject.home.node_id and not subject.home.conflict:
            type_, name, what = "volume", subject.spec.name, "was"
            other_way = "try now: " + swarmctl("volume backups --now {}", name)
        else:
            continue  # it has no data yet, or a finding of its own
        due = backup_due_at(snapshot, subject) or seconds_of(subject.meta.updated_at)
        left = left_behind(subject, subject.home.node_id) if isinstance(subject, Volume) else None
        kind: Kind
        if subject.backup.problem:
            kind, why = "backup-failed", subject.backup.problem
        elif now > due + LATE:
            kind, why = (
                "backup-missing",
                why_backup_cannot_start(snapshot, subject) or "the next backup is not complete yet",
            )
        else:
            if left and isinstance(subject, Volume):
                problem = f"is on {snapshot.nodes.name_of(subject.home.node_id)} now; {left.problem}"
                yield finding(type_, name, "backups-elsewhere", problem, left.advice, severity=NOTE)
            continue
        last = seconds_of(subject.backup.contents_at)
        when = f"last backed up at {show_time(last, '')}" if last else "never backed up"
        advice = f"remove the cause; then wait for the next attempt, or {other_way}"
        if subject.backup.incomplete:
            when += ", but without all its images"
            advice = (
                "bring back the node with the image, deploy a new one, or free space on the leader; "
                f"then wait for the next attempt. Or leave images out: {swarmctl('swarm update --no-backup-images')}"
            )
        elif left:
            why, advice = f"{why}; {left.problem}", left.advice
        causes = [cause("volume", name, "home-lost")] if name and kind == "backup-missing" else []
        yield caused_by(causes, finding(type_, name, kind, f"{what} {when}: {why}", advice))


def non_simultaneous_backup_findings(snapshot: Snapshot) -> Iterator[Finding]:
    """Reports volumes that should be backed up at the same instant, but were not."""
    if is_on_standby(snapshot.cluster) or not any(each.backup.set_problem for each in snapshot.table(kinds.VOLUME)):
        return
    for _, (first, *others) in backup_groups(snapshot):
        if others and (why := first.backup.set_problem):
            name, rest = first.spec.name, some_of([each.spec.name for each in others])
            problem = (
                f"was not backed up at one instant with {rest}, so their data may not match after a restore: {why}"
            )
            advice = "remove the cause; then: " + swarmctl("volume backups --now {}", name)
            yield finding("volume", name, "backup-partial", problem, advice)


def stack_restore_findings(snapshot: Snapshot) -> Iterator[Finding]:
    for stack in snapshot.table(kinds.STACK):
        name, restore = stack.spec.name, stack.restore
        if is_restore_running(restore):
            yield _restoring_finding(snapshot, stack)
        elif is_half_restored(snapshot, stack):
            at = max(each.contents_at.seconds for each in restore.volumes if each.backup_id)
            repeat = swarmctl(
                "stack restore --at {} --keep-release? {}", timestamp(at).ToJsonString(), not restore.release, name
            )
            problem = f"is stopped, because its restore failed halfway: {restore.error}"
            yield finding(
                "stack", name, "restore-unfinished", problem, f"remove the cause; then: {repeat}", severity=CRITICAL
            )


def _restoring_finding(snapshot: Snapshot, stack: Stack) -> Finding:
    name, stopped = stack.spec.name, services_stopped_by_restore(snapshot, stack)
    if not stopped and stack.restore.stage == StackRestore.STAGE_FETCHING:
        problem = "is being restored; its services run while the swarm fetches its backups"
        return finding("stack", name, "restoring", problem, "", severity=NOTE)
    severity = CRITICAL if stopped else NOTE
    problem = f"is down for its restore, which waits until {describe_restore_wait(snapshot, stack)}"
    return finding("stack", name, "restoring", problem, "wait, because it starts again by itself", severity=severity)


def backup_ages(snapshot: Snapshot, now: float) -> list[BackupAge]:
    """The time of the last complete backup of each stack or single volume, the oldest first.

    The backup of the swarm's own state comes last. If a stack's volumes have several backup schedules, the
    schedule whose last complete backup is oldest gives the stack's time."""
    times: dict[str, float] = {}
    for owner, volumes in backup_groups(snapshot):
        times[owner.name] = min(times.get(owner.name, math.inf), last_complete_set_at(volumes, now))
    found = sorted(times.items(), key=lambda pair: pair[1])
    if snapshot.cluster is not None and snapshot.cluster.spec.backups.target:
        found.append(("", last_backup_with_all_images_at(snapshot.cluster.backup, now)))
    return [BackupAge(name=name, at=timestamp(at) if at else None) for name, at in found]
