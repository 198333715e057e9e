"""Decides which copy of a volume takes over from a lost primary node (the node whose files are in use), and when.

The newest copy is promoted if the operator requests it (`promoted_node_id`), or after the volume's failover time.
Removing the node does not promote a copy any sooner. With a failover time, the old primary may still run tasks with the
volume, so its *lease*, the managers' permission to run them, must expire first. So the managers record the time in
`Volume.home.leaving_since` as soon as the node is down: from then on no manager renews the lease. `TAKEOVER_DELAY` seconds
later the lease has certainly expired. Until then the managers do not tell the tasks to stop. If the node returns first,
`leaving_since` is cleared, and the tasks continue.

If a checksum comparison has found wrong files in a copy, another copy that is almost as new is preferred. A primary node
whose disk or network tunnels do not work is *unfit*. It may still stop its tasks and send its last writes. Then the copy
takes over at once, as in a move.

A primary node is also lost if it is up, but no longer reports the volume's files that it once had. Then the operator
decides.

No automatic decision discards newer or diverged files, except those of the lost primary and of a copy with wrong files.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from swarm.basics.clock import seconds_of, timestamp
from swarm.rules import volume_versions as versions
from swarm.specs.scheduling.leases import TAKEOVER_DELAY
from swarm.v1.types_pb2 import Node, Volume

from orchestrator.core.store import Snapshot
from orchestrator.core.volumes.contents import (
    VolumeContents,
    contents_on_node,
    is_up_to_date,
    known_contents,
)
from orchestrator.core.volumes.copies import (
    meets_task_requirements,
    requirements_of_services_using,
    volumes_mounted_with,
)
from orchestrator.core.volumes.members import quorum_writing_to
from orchestrator.core.volumes.primary_nodes import (
    CompleteCopy,
    complete_copies_of,
    has_wrong_files_in_copy,
    other_volumes_in_copy_set,
    set_primary,
    slightly_newer_copies_with_wrong_files,
    volume_report_of,
)
from orchestrator.core.volumes.promotion import apply_promotion
from orchestrator.core.volumes.sets import failover_time


class FailoverClock(NamedTuple):
    """The times that decide when a volume fails over."""

    now: float  # the wall-clock time
    waited: float  # the seconds that have certainly passed since `leaving_since` was committed
    doubt_ends: Callable[[], float]  # until when the managers themselves may be the ones that are cut off


def replace_unfit_primary_when_due(
    snapshot: Snapshot, volume: Volume, node: Node, clock: FailoverClock
) -> float | None:
    """Gives the volume a new primary node if the current one is up, but its disk or tunnels do not work.

    The copy takes over at once when it has the node's last writes, and otherwise as in `replace_lost_primary_when_due`. Returns
    the wall-clock time at which to decide again, or None."""
    copy, primary = copy_for_failover(snapshot, volume), volume.home
    if copy is None:  # so the lease continues, and the tasks serve as well as they can
        return None
    if primary.HasField("leaving_since") and copy.held.settled == primary.leaving_since:
        set_primary(snapshot, volume, copy.node.id, clock.now)
        return None
    return replace_lost_primary_when_due(snapshot, volume, node, clock)


def replace_lost_primary_when_due(
    snapshot: Snapshot, volume: Volume, node: Node | None, clock: FailoverClock
) -> float | None:
    """Gives the volume a new primary node (`volume.home`) once a failover or the operator's promotion is due.

    `node` is the lost node, or None if it was removed. Returns the wall-clock time at which to decide again, or None."""
    _cancel_move_and_keep_target_as_copy(volume)
    primary, now = volume.home, clock.now
    found, promoted = known_contents(snapshot, volume.spec.name), primary.promoted_node_id
    if not promoted and node is None and (back := _contents_of_rejoined_host(volume, found)):
        set_primary(snapshot, volume, back.node_id, now, keeps_own=True, given_up=[back])
        return None
    if not promoted and not complete_copies_of(snapshot, volume):
        return None
    if _may_hold_lease(node, volume) and not primary.HasField("leaving_since"):
        primary.leaving_since.CopyFrom(timestamp(now))
        return now + TAKEOVER_DELAY
    due = _takeover_due_at(snapshot, volume, node, clock)
    if due is None or due > now:
        return due
    if promoted:
        apply_promotion(snapshot, volume, now)
    else:
        _fail_over_to_best_copy(snapshot, volume, found, now)
    return None


def _cancel_move_and_keep_target_as_copy(volume: Volume) -> None:
    """Ends a move of the volume, and records its target as a node with a copy. That copy may be the newest."""
    target = volume.home.next_node_id
    if target:
        if target not in [copy.node_id for copy in volume.copies]:
            volume.copies.add(node_id=target)
        volume.home.next_node_id = ""


def _may_hold_lease(node: Node | None, volume: Volume) -> bool:
    """Whether the lost primary node reported that it uses the volume under a lease.

    A removed node (None) has no report, so it is assumed to hold a lease if the volume has a failover time."""
    return volume.spec.copies.HasField("failover") if node is None else volume_report_of(node, volume).leased


def _takeover_due_at(snapshot: Snapshot, volume: Volume, node: Node | None, clock: FailoverClock) -> float | None:
    """The wall-clock time from which another node may become the primary. None if the operator has to decide."""
    is_leased = _may_hold_lease(node, volume)
    lease_ends = clock.now + TAKEOVER_DELAY - clock.waited if is_leased else clock.now
    if volume.home.promoted_node_id:
        return lease_ends
    if not (is_leased and volume.spec.copies.HasField("failover")):
        return None
    lost_since = volume.home.leaving_since if node is None else node.status.since
    return max(lease_ends, seconds_of(lost_since) + failover_time(snapshot, volume), clock.doubt_ends())


def _fail_over_to_best_copy(snapshot: Snapshot, volume: Volume, found: Sequence[VolumeContents], now: float) -> None:
    """Makes the node with the best copy the volume's primary node. Does nothing if no copy may take over."""
    if copy := copy_for_failover(snapshot, volume):
        node_ids = (volume.home.node_id, copy.node.id)
        superseded = [each for each in found if each.node_id in node_ids and _is_superseded_by_failover(each, volume)]
        set_primary(snapshot, volume, copy.node.id, now, copy.held.contents_at, given_up=superseded)


def _is_superseded_by_failover(candidate: VolumeContents, volume: Volume) -> bool:
    """Whether a failover replaces these files: the lost primary node's own volume, or a copy on another node."""
    return candidate.is_own == (candidate.node_id == volume.home.node_id)


def _contents_of_rejoined_host(volume: Volume, found: Sequence[VolumeContents]) -> VolumeContents | None:
    """The up-to-date volume on the host of the removed primary node, if that host has joined the swarm again. Or None."""
    for each in found:
        is_that_host = each.node is not None and each.node.description.hostname == volume.home.removed.hostname
        is_its_volume = each.contents.version.term == volume.home.removed.contents.version.term
        if is_that_host and is_its_volume and each.is_own and each.is_reachable and is_up_to_date(each, found):
            return each
    return None


def copy_for_failover(snapshot: Snapshot, volume: Volume) -> CompleteCopy | None:
    """The copy that takes over from a lost primary node automatically.

    None if that would discard newer files, or give older data to a member of a cluster with `swarm.quorum`."""
    primary, found = volume.home, known_contents(snapshot, volume.spec.name)
    lost = contents_on_node(found, primary.node_id, own=True)
    last = primary.removed.contents if lost is None else lost.contents
    others, copies = [each for each in found if each is not lost], complete_copies_of(snapshot, volume)

    def may_take_over(copy: CompleteCopy) -> bool:
        reported = contents_on_node(others, copy.node.id, own=False)
        assert reported is not None
        was_passed_over = versions.supersedes(last.version, reported.contents.version.term)
        is_behind = versions.contains(last.version, reported.contents.version)
        avoided = (
            contents_on_node(others, each.node.id, own=False)
            for each in slightly_newer_copies_with_wrong_files(snapshot, volume, copy, copies)
        )
        ignored = [each for each in avoided if each and each.contents.version.term == reported.contents.version.term]
        counted = [each for each in others if each not in ignored]
        return copy.is_reachable and is_up_to_date(reported, counted) and (is_behind or not was_passed_over)

    beside, demands = _nodes_of_volumes_mounted_with(snapshot, volume), requirements_of_services_using(snapshot, volume)
    fit = [] if primary.conflict or quorum_writing_to(snapshot, volume) else filter(may_take_over, copies)

    def drawbacks(copy: CompleteCopy) -> tuple[bool, bool, int, bool]:
        left_out = sum(
            not _can_fail_over_to_same_node(snapshot, each, volume, copy.node)
            for each in other_volumes_in_copy_set(snapshot, volume)
        )
        differs = has_wrong_files_in_copy(snapshot, volume, copy.node)
        return not meets_task_requirements(copy.node, demands), copy.node.id not in beside, left_out, differs

    return min(fit, key=drawbacks, default=None)


def _can_fail_over_to_same_node(snapshot: Snapshot, other: Volume, lost: Volume, node: Node) -> bool:
    """Whether `other`, a volume that fails over together with `lost`, can fail over to the node, or is there already."""
    if other.home.node_id != lost.home.node_id:
        return other.home.node_id == node.id
    has_copy = any(copy.node.id == node.id for copy in complete_copies_of(snapshot, other))
    return has_copy and meets_task_requirements(node, requirements_of_services_using(snapshot, other))


def _nodes_of_volumes_mounted_with(snapshot: Snapshot, volume: Volume) -> set[str]:
    return {other.home.next_node_id or other.home.node_id for other in volumes_mounted_with(snapshot, volume)}
