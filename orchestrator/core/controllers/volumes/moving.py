"""Carries out the move of a volume. Pure.

A volume's *primary* is the node whose copy of the volume the tasks use. A move has these steps:

1. The target node (`next_node_id`) gets a copy while the tasks run.
2. The primary compares the checksums of that copy with its own. It skips this if it shuts down, or if it is *unfit*,
   that is, its disk or tunnels do not work.
3. If the target still has room for the tasks, they stop (`leaving_since`). Long grace periods go first (see `stopping`).
   Meanwhile the primary's *lease*, its permission to run them, is still renewed (`keeps_lease`), unless the node is lost
   or unfit.
4. The primary sends the last changes. When the target reports a complete copy (`settled`), it becomes the primary.

If anything fails before that, the old primary stays, and the tasks start there again. A move survives if either node
misses its heartbeats for a short time.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of, timestamp
from swarm.basics.errors import InvalidArgument
from swarm.specs.storage.anonymous import belongs_to
from swarm.specs.storage.volumes import check_volume_spec, has_lost
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, Node, Task, Volume, VolumeSpec

from orchestrator.core.controllers.disruption import slots_blocking_stop
from orchestrator.core.controllers.volumes.stopping import max_seconds_to_stop, services_to_stop_first
from orchestrator.core.queries.gaps import silence_deadline
from orchestrator.core.queries.quorums import forms_quorum
from orchestrator.core.store import Change, Snapshot
from orchestrator.core.volumes.copies import can_receive_volume, requirements_of_services_using, volumes_mounted_with
from orchestrator.core.volumes.groups import has_unrelated_files, move_groups_of
from orchestrator.core.volumes.moves import cancel_group_moves, cancel_move
from orchestrator.core.volumes.primary_nodes import (
    max_recent_copy_age,
    services_using_volume,
    set_primary,
    volume_report_of,
)
from orchestrator.core.volumes.room import FreeResources, is_move_stopping_tasks, requirements_of_slots
from orchestrator.core.volumes.slots import is_new_and_empty
from orchestrator.core.volumes.users import VolumeSlotIndex
from orchestrator.core.volumes.writers import mounted_volume_names_of_slot

# Seconds for a stopped volume to reach its new primary. Then the tasks restart on the old one.
FINAL_SYNC_TIMEOUT = 600.0
FAILING_SYNC_TIMEOUT = 30.0  # the same if the old primary reports a problem
SILENT_TARGET_TIMEOUT = 15.0  # the same from when the new primary is down because it is silent
HOLD_CHECK_INTERVAL = 2.0  # seconds; changes of tasks do not trigger a look at the volumes


def deadline_for_silent_move_target(snapshot: Snapshot, volume: Volume, node: Node, now: float) -> float | None:
    """The wall-clock time until which a move waits for a target node that sends no heartbeats. None if it does not
    wait."""
    primary, target = volume.home, snapshot.nodes.get(volume.home.next_node_id)
    if node.description.shutting_down or primary.conflict:
        return None
    return (
        silence_deadline(target, now, SILENT_TARGET_TIMEOUT)
        if primary.HasField("leaving_since")
        else silence_deadline(target, now)
    )


def cancel_moves_to_full_nodes(snapshot: Snapshot) -> list[Change]:
    """Cancels each move whose target node no longer has room for the volumes' tasks.

    A move is checked only after its checksums have been compared, and before its tasks begin to stop."""
    due: dict[tuple[str, str], list[str]] = {}
    for volume in snapshot.volumes:
        home = volume.home
        node = snapshot.nodes.get(home.node_id) if home.next_node_id and not is_move_stopping_tasks(home) else None
        if (
            node is not None
            and not _is_unfit_or_shutting_down(node)
            and volume_report_of(node, volume).compared_with == home.next_node_id
        ):
            due.setdefault((node.id, home.next_node_id), []).append(volume.spec.name)
    users, changes = VolumeSlotIndex(snapshot), list[Change]()
    rooms = FreeResources(snapshot, users, only_stopped=True)
    for (source_id, target_id), names in sorted(due.items()):
        if (target := snapshot.nodes.get(target_id)) is None:
            continue
        for group in move_groups_of(snapshot, users, snapshot.nodes[source_id], sorted(names)):
            needs = requirements_of_slots(snapshot, group.users)
            if rooms.why_full(target, needs):
                changes += cancel_group_moves(snapshot, group)
            else:
                rooms.reserve(target, needs)
    return changes


def continue_volume_move(snapshot: Snapshot, volume: Volume, node: Node, now: float, waited: float) -> float | None:
    """Takes the next step of the volume's move from `node`, or cancels the move. Changes `volume`.

    Returns the wall-clock time at which to decide again. `waited` is the seconds since the volume began to leave
    `node`."""
    primary = volume.home
    target = snapshot.nodes.get(primary.next_node_id)
    if target is None or _must_cancel_move(snapshot, volume, node, target):
        cancel_move(primary)  # also if the old primary came back before a copy took over
        return None
    primary.for_drain = node.spec.availability == AVAILABILITY_DRAIN
    _adopt_reported_labels_if_unlabelled(volume, node)
    is_empty = primary.HasField("contents_at") and not primary.contents_at.ToNanoseconds() and not primary.filled
    is_apart = is_empty and any(other.home.node_id != node.id for other in volumes_mounted_with(snapshot, volume))
    if is_apart or is_new_and_empty(snapshot, volume):
        # No task has started with it, so there is nothing to send.
        set_primary(snapshot, volume, target.id, now, Timestamp())
        return None
    if not primary.HasField("leaving_since"):
        route = node.id, target.id
        together = [
            each
            for each in volumes_mounted_with(snapshot, volume)
            if (each.home.node_id, each.home.next_node_id) == route
        ]
        if not all(
            _has_recent_copy(node, target, each, now) and not _awaits_checksum_comparison(node, target, each)
            for each in (volume, *together)
        ):
            primary.ClearField("stopping_first")
            return None
        if _must_tasks_of_volumes_keep_serving(snapshot, node, [volume, *together], now):
            primary.ClearField("stopping_first")
            return now + HOLD_CHECK_INTERVAL
        return _stop_next_services_for_move(snapshot, volume, node, together, now)
    return _finish_or_time_out_move(snapshot, volume, node, target, now=now, waited=waited)


def _must_cancel_move(snapshot: Snapshot, volume: Volume, node: Node, target: Node) -> bool:
    """Whether a move must be cancelled: its drain has ended, the volume has a conflict, or the target is unsuitable."""
    if volume.home.conflict or (volume.home.for_drain and node.spec.availability != AVAILABILITY_DRAIN):
        return True
    is_suitable = can_receive_volume(target) and _meets_constraints_of_services(snapshot, volume, target)
    return not is_suitable or has_unrelated_files(snapshot, volume.spec.name, target, node)


def _meets_constraints_of_services(snapshot: Snapshot, volume: Volume, node: Node) -> bool:
    return all(
        each.allows(node) for demand in requirements_of_services_using(snapshot, volume) for each in demand.constraints
    )


def _adopt_reported_labels_if_unlabelled(volume: Volume, node: Node) -> None:
    """Copies the labels that the node reports for a volume into the managers' record of it, if that has none.

    Only its node knows the labels of an unused volume, and they must not get lost in a move."""
    if not volume.spec.labels and (labels := volume_report_of(node, volume).labels):
        labelled = VolumeSpec(labels=labels)
        labelled.MergeFrom(volume.spec)
        with suppress(InvalidArgument):
            check_volume_spec(labelled)
            volume.spec.labels.update(labels)


def _must_tasks_of_volumes_keep_serving(snapshot: Snapshot, node: Node, volumes: Sequence[Volume], now: float) -> bool:
    """Whether the tasks of these volumes must keep serving for now, because too many other replicas are unavailable.

    A move waits for other replicas only in three cases: the node is drained, constraints exclude the node, or the tasks need
    a majority to work, as in etcd."""
    is_drain = node.spec.availability == AVAILABILITY_DRAIN
    is_evicted = is_drain or not all(_meets_constraints_of_services(snapshot, volume, node) for volume in volumes)
    return any(
        slots_blocking_stop(snapshot, task, now, alone=not is_drain)
        for volume in volumes
        for task in _tasks_using_volume(snapshot, volume, node.id)
        if is_evicted or forms_quorum(snapshot, snapshot.services[task.service_id])
    )


def _tasks_using_volume(snapshot: Snapshot, volume: Volume, node_id: str) -> Iterator[Task]:
    """The tasks of the node whose slots use the volume."""
    users = {service.id: service.spec for service in services_using_volume(snapshot, volume)}
    for task in snapshot.tasks.on_node(node_id):
        spec, name = users.get(task.service_id), volume.spec.name
        if spec and (name in mounted_volume_names_of_slot(spec.task, spec.name, task.slot) or belongs_to(task, name)):
            yield task


def _stop_next_services_for_move(
    snapshot: Snapshot, volume: Volume, node: Node, together: Sequence[Volume], now: float
) -> float:
    """Stops the next services that use a volume which is ready to move. Returns when to decide again.

    Services with long grace periods stop first. `leaving_since` is set when the remaining ones can stop together."""
    primary = volume.home
    primary.stopping_first[:] = (
        [] if _is_unfit_or_shutting_down(node) else services_to_stop_first(snapshot, [volume, *together])
    )
    if primary.stopping_first:
        return now + HOLD_CHECK_INTERVAL
    primary.leaving_since.CopyFrom(timestamp(now))
    primary.keeps_lease = may_renew_lease_during_move(snapshot, volume, node, 0.0)
    return now + FINAL_SYNC_TIMEOUT


def may_renew_lease_during_move(snapshot: Snapshot, volume: Volume, node: Node | None, waited: float) -> bool:
    """Whether a moving volume's lease may still be renewed, so that its tasks get their full grace periods to stop.

    This applies only to a planned move of a volume with failover, from a healthy node. `waited` is the seconds since
    the tasks were told to stop."""
    primary = volume.home
    if node is None or has_lost(node, volume) or node.status.HasField("unfit") or primary.promoted_node_id:
        return False
    is_moving = bool(primary.next_node_id) and primary.HasField("leaving_since")
    return is_moving and volume.spec.copies.HasField("failover") and waited < max_seconds_to_stop(snapshot, volume)


def _finish_or_time_out_move(
    snapshot: Snapshot, volume: Volume, node: Node, target: Node, *, now: float, waited: float
) -> float | None:
    """Finishes a move whose tasks were marked for shutdown, once the target has a complete copy.

    Cancels the move if its timeout expires first. Returns when to decide again."""
    primary, held, problem = volume.home, volume_report_of(target, volume), volume_report_of(node, volume).problem
    if held.HasField("settled") and held.settled == primary.leaving_since:
        set_primary(snapshot, volume, target.id, now)
        return None
    stopping = (
        seconds_of(each.spec.task.container.stop_grace_period) for each in services_using_volume(snapshot, volume)
    )
    timeout = FAILING_SYNC_TIMEOUT if problem else FINAL_SYNC_TIMEOUT
    timeout += 2 * max(stopping, default=0.0)  # once for the connections of a task, and once for its process
    if waited >= timeout:
        cancel_move(primary)
        return None
    return now + (HOLD_CHECK_INTERVAL if primary.keeps_lease else timeout - waited)


def _has_recent_copy(node: Node, target: Node, volume: Volume, now: float) -> bool:
    """Whether the target has a recent copy, or has all the data that can be sent while the tasks run.

    False if the primary `node` reports that its last transfer failed."""
    held, recent = volume_report_of(target, volume), max_recent_copy_age(volume)
    is_recent = held.generation == volume.home.generation and seconds_of(held.contents_at) > now - recent
    own = volume_report_of(node, volume)
    return (is_recent or own.sent_ahead_to == target.id) and not own.problem


def _awaits_checksum_comparison(node: Node, target: Node, volume: Volume) -> bool:
    """Whether the tasks must keep running, because `node` has yet to verify the checksums of the target's copy."""
    return not _is_unfit_or_shutting_down(node) and volume_report_of(node, volume).compared_with != target.id


def _is_unfit_or_shutting_down(node: Node) -> bool:
    return node.status.HasField("unfit") or node.description.shutting_down
