"""Schedules the verification of backup repositories, part by part. Pure. `orchestrator.backups.read_back` reads them.

restic reuses stored data, so damage in a repository spoils later backups too, and they still succeed. Therefore each
repository is divided into `PARTS`, and these are read in turn, evenly spread over the period. After downtime the parts
are read twice as often, until the verification has caught up with its schedule. A damaged part is read again and again,
so a repair is noticed.
"""

from copy import deepcopy

from swarm.basics.clock import seconds_of, timestamp
from swarm.specs.storage.backups import left_behind, read_back_of
from swarm.v1.types_pb2 import NODE_STATE_READY, BackupStatus, Cluster, ReadBack

from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.backups.schedule import Subject, why_backup_cannot_start

PARTS = 30
DEFAULT_PERIOD = 30 * 24 * 3600.0  # seconds
KEPT_DAMAGED = 5  # earlier targets whose damage is remembered


def verification_interval(cluster: Cluster | None) -> float:
    """The seconds between the verifications of two parts of a backup repository. 0 if verification is off."""
    if cluster is None:
        return 0.0
    if cluster.spec.HasField("backup_read_back"):
        return seconds_of(cluster.spec.backup_read_back) / PARTS
    return DEFAULT_PERIOD / PARTS


def verification_progress_of(subject: Subject) -> ReadBack:
    """How far the verification of the repository with the newest backup has come."""
    return read_back_of(subject.backup, subject.backup.stored_in)


def can_verify_repository(snapshot: Snapshot, subject: Subject) -> bool:
    """Whether the backup repository can be verified now.

    The backups of a volume are verified by the node that has the volume, so it must be up. The leading manager verifies
    those of the swarm's state."""
    has_backups = subject.backup.stored_in == subject.spec.backups.target
    if not verification_interval(snapshot.cluster) or not has_backups or why_backup_cannot_start(snapshot, subject):
        return False
    if isinstance(subject, Cluster):
        return True
    node = snapshot.nodes.get(subject.home.node_id)
    if node is None or left_behind(subject, node.id):
        return False
    return node.status.state == NODE_STATE_READY


def is_verification_due(progress: ReadBack, interval: float, now: float) -> bool:
    """Whether the next part of a backup repository should be verified now.

    `now` is the wall-clock time. A last attempt that is dated in the future means that the clock was set back. The part
    is then due at once."""
    rested = now - seconds_of(progress.attempted_at)
    is_planned = now >= seconds_of(progress.planned_at) or rested >= interval  # the period may have become shorter
    return rested < 0 or (is_planned and rested >= interval / 2)


def progress_after_result(
    progress: ReadBack, damage: ReadBack.Damage.ValueType, interval: float, now: float
) -> ReadBack:
    """The progress of a repository's verification after one more part was read. A damaged part is read again."""
    # At double speed, a backlog of half a period lasts for one pass over all parts. A longer one would only repeat them.
    planned = max(_last_part_due_at(progress, now), now - interval * PARTS / 2)
    after = deepcopy(progress)
    after.planned_at.CopyFrom(timestamp((now if damage else planned) + interval))
    after.attempted_at.CopyFrom(timestamp(now))
    after.damage, after.problem = damage, ""
    if not damage:
        after.part = (progress.part + 1) % PARTS
        after.intact_at.CopyFrom(timestamp(now))
    return after


def progress_after_failure(progress: ReadBack, problem: str, now: float) -> ReadBack:
    """The progress of a repository's verification after an attempt to read a part has failed. That is no sign of damage."""
    failed = deepcopy(progress)
    failed.planned_at.CopyFrom(timestamp(_last_part_due_at(progress, now)))
    failed.attempted_at.CopyFrom(timestamp(now))
    failed.problem = problem
    return failed


def _last_part_due_at(progress: ReadBack, now: float) -> float:
    """When the verification of the part that was just tried was due."""
    return min(seconds_of(progress.planned_at) or now, now)


def store_verification_progress(status: BackupStatus, progress: ReadBack) -> None:
    """Stores `progress` in `status`. Of earlier repositories, only the damaged ones keep their entries."""
    damaged = [each for each in status.read_backs if each.damage and each.target != progress.target]
    kept = deepcopy([*damaged[-KEPT_DAMAGED:], progress])
    del status.read_backs[:]
    status.read_backs.extend(kept)
