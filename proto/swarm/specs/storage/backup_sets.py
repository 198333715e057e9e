"""Sets of backups: those of several volumes that show one instant. Pure.

Each volume has a repository of its own. So each backup describes its set in restic's tags, and the repositories alone say which
backups belong together. A set is complete if it is not marked as partial, and all volumes that it names have their backup.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from swarm.basics.names import some_of
from swarm.specs.storage.backups import kept
from swarm.v1.control_pb2 import Backup
from swarm.v1.types_pb2 import BackupPlan, BackupSet

MAX_KEPT_SETS = 100  # of one volume; each one also keeps its release
PARTIAL = "partial"  # a tag. For the swarm's state it means that images are missing
_PERIODS = {"last": "%Y%j%H%M%S", "daily": "%Y%j", "weekly": "%G%V", "monthly": "%Y%m"}

type Listed = Mapping[str, Sequence[Backup]]  # by volume, the oldest first


class Found(NamedTuple):
    """A set, as the repositories have it."""

    label: BackupSet
    backups: dict[str, Backup]  # by volume
    is_complete: bool


def tag_of(label: BackupSet) -> str:
    return f"set={label.at.ToJsonString()}"


def as_tags(label: BackupSet) -> list[str]:
    """The restic tags that describe a set of backups. They are plain text, so that `restic snapshots` shows them."""
    tags = [tag_of(label), *(f"with={name}" for name in label.volumes)]
    if label.release:
        tags += [f"release={label.release}", f"release-id={label.release_id}"]
    if label.has_drift:
        tags.append("drift")
    if label.is_partial:
        tags.append(PARTIAL)
    return tags


def set_of(backup: Backup) -> BackupSet:
    """A backup from before feature level 9 counts as a partial set."""
    values = dict(tag.partition("=")[::2] for tag in backup.tags)
    release = values.get("release", "")
    return BackupSet(
        at=backup.contents_at,
        volumes=[tag.removeprefix("with=") for tag in backup.tags if tag.startswith("with=")],
        release=int(release) if release.isascii() and release.isdigit() and len(release) < 19 else 0,
        release_id=values.get("release-id", ""),
        has_drift="drift" in values,
        is_partial=PARTIAL in values or "set" not in values,
    )


def sets_in(listed: Listed) -> list[Found]:
    """The sets that these backups form, the oldest first.

    A volume that is not listed has left the stack, so no set lacks it."""
    found: dict[tuple[int, tuple[str, ...]], tuple[BackupSet, dict[str, Backup]]] = {}
    for name, backups in listed.items():
        for backup in backups:
            label = set_of(backup)
            key = label.at.seconds, tuple(sorted(label.volumes)) or (name,)
            found.setdefault(key, (label, {}))[1][name] = backup
    return [
        Found(label, backups, not label.is_partial and all(name in backups for name in label.volumes if name in listed))
        for _, (label, backups) in sorted(found.items())
    ]


def choose(listed: Listed, until: float = float("inf")) -> dict[str, Backup]:
    """Chooses for each volume its backup in the newest complete set up to this time, or else its newest backup up to then."""
    sets = [each for each in sets_in(listed) if each.label.at.seconds <= until]
    sets.sort(key=lambda each: each.is_complete)
    return {name: backup for each in sets for name, backup in each.backups.items()}


def is_one_moment(chosen: Mapping[str, Backup]) -> bool:
    return len(sets_in({name: [backup] for name, backup in chosen.items()})) <= 1


def mixed_moments(chosen: Mapping[str, Backup]) -> str:
    """The warning for backups that are not `is_one_moment`."""
    times = some_of([f"{name} of {backup.contents_at.ToJsonString()}" for name, backup in sorted(chosen.items())])
    return f"these backups show different moments, so rows may lack their files: {times}"


def kept_sets(plan: BackupPlan, sets: Sequence[BackupSet]) -> list[BackupSet]:
    """Applies the retention to complete sets, as restic does to backups. Both lists have the oldest first.

    restic alone would keep the last backup of each day, even if that is partial, and so break the day's complete set."""
    times: set[int] = set()
    for period, count in kept(plan).items():
        newest = {each.at.ToDatetime().strftime(_PERIODS[period]): each.at.seconds for each in sets}
        times.update(list(newest.values())[-count:])
    return [each for each in sets if each.at.seconds in times][-MAX_KEPT_SETS:]
