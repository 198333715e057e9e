"""Decides when the managers need a new report of this node's volumes and copies.

A volume's *primary node* is the one that uses it. Other nodes keep *copies*, which each *round* of replication updates."""

from collections.abc import Iterable, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import is_superseded_volume
from swarm.rules.volume_versions import is_left_behind
from swarm.specs.storage.volumes import DEFAULT_COPY_INTERVAL, REPORT_INTERVAL
from swarm.v1 import types_pb2 as types

OVERDUE = 5.0  # seconds by which a copy may be late before its primary node seems lost


def clear_time_and_write_counter(report: types.Contents) -> types.Contents:
    """Clears the time and the write counter (`position`) in the report of a copy, and returns that report.

    Each round of replication advances both, and that alone is no reason to send a new report."""
    if report.HasField("contents_at"):
        report.ClearField("contents_at")
        if report.version.branches:
            report.version.branches[-1].position = 0
    return report


def mark_left_behind_and_sort_volumes(description: types.NodeDescription, declared: Iterable[types.Volume]) -> None:
    """Sorts the description's lists of volumes by importance, because they are truncated if the description is too large.

    Moving volumes come first, and old files that were replaced come last. It also sets `left_behind` on the volumes
    that a move or failover has left here."""
    moving = {volume.spec.name for volume in declared if volume.home.next_node_id}
    left = {each.name for each in description.contents if is_left_behind(each) and not each.HasField("contents_at")}
    for used in description.used_volumes:
        used.left_behind = used.name in left
    left -= {each.name for each in description.contents if each.HasField("contents_at")}  # this node also has a copy

    def rank(report: types.Contents | types.HeldVolume | types.UsedVolume) -> tuple[bool, bool]:
        return report.name not in moving, report.name in left or is_superseded_volume(report.name)

    description.volumes.sort(key=rank)
    description.contents.sort(key=rank)
    description.used_volumes.sort(key=rank)


def needs_new_report(reported: Sequence[types.HeldVolume], held: Sequence[types.HeldVolume], age: float) -> bool:
    """Whether the current state (`held`) differs enough from the last report (`reported`) to send a new report.

    The last report is `age` seconds old. Changed times and durations are ignored until `age` reaches REPORT_INTERVAL."""
    if age >= REPORT_INTERVAL:
        return list(reported) != list(held)
    return list(map(_without_times, reported)) != list(map(_without_times, held))


def may_get_no_further_update(held: types.HeldVolume, volume: types.Volume, now: float) -> bool:
    """Whether this node's copy may get no further update: the volume is leaving its primary node, or the next copy is
    overdue.

    A move or failover may then use this copy, so the managers need its exact time."""
    next_at = seconds_of(held.contents_at) + (seconds_of(volume.spec.copies.every) or DEFAULT_COPY_INTERVAL)
    return held.HasField("contents_at") and (volume.home.HasField("leaving_since") or now > next_at + OVERDUE)


def has_caught_up_with_backup(
    held: types.HeldVolume, volume: types.Volume, reported: Sequence[types.HeldVolume]
) -> bool:
    """Whether this node's copy is now at least as new as the volume's last backup, but was older in the last report.

    Until the next report, the managers would advise a restore from that backup instead of a failover to the copy."""
    backup_at = seconds_of(volume.backup.contents_at)
    known = (seconds_of(each.contents_at) for each in reported if each.volume_id == held.volume_id)
    return next(known, 0.0) < backup_at <= seconds_of(held.contents_at)


def _without_times(held: types.HeldVolume) -> types.HeldVolume:
    """Returns the report without the times and durations that change with each round of replication."""
    rest = types.HeldVolume()
    rest.CopyFrom(held)
    rest.ClearField("contents_at")
    if held.HasField("froze"):  # report only that there was a freeze
        rest.froze.FromSeconds(0)
    if held.HasField("shortest_interval"):
        rest.shortest_interval.FromSeconds(0)
    return rest
