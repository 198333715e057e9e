"""Dates backups, and says how old they are, also after a clock was wrong. Pure."""

from collections.abc import Iterable

from swarm.basics.clock import is_ahead, seconds_of
from swarm.v1.types_pb2 import BackupStatus, Cluster, Volume


def next_backup_timestamp(subjects: Iterable[Volume | Cluster], now: float) -> float:
    """The timestamp for a backup that begins now. It is always later than the newest backup in the repositories.

    This holds even if a wrong clock has dated that backup in the future. Otherwise a restore would take the older
    backup for the latest."""
    here = (each.backup for each in subjects if each.backup.stored_in in ("", each.spec.backups.target))
    return max([now, *(status.contents_at.seconds + 1 for status in here)])


def last_backup_with_all_images_at(status: BackupStatus, now: float) -> float:
    """The time of the newest backup of the managers' state that includes all images that the swarm itself stores.

    0 if there is none, or if a wrong clock has made its age unknown."""
    is_newest = status.complete_at == status.contents_at or (status.plan.images and not status.problem)
    date = seconds_of(status.complete_at)
    return last_backup_at(status, now) if is_newest else 0.0 if is_ahead(date, now) else date


def last_backup_at(status: BackupStatus, now: float) -> float:
    """The wall-clock time of the newest backup. 0 if there is none, or if a wrong clock has made its age unknown."""
    date, attempt = seconds_of(status.contents_at), seconds_of(status.attempted_at)
    if not is_ahead(date, now):
        return date
    return 0.0 if status.problem or is_ahead(attempt, now) else attempt
