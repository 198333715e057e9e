"""Decides in each round which node is the primary node of each volume (`Volume.home`).

The *primary* node is the one whose copy of the volume the tasks use. The first primary is the node that has the volume's
current data, or else the node of the first task (`volumes.first_primary_node`).
Later the primary changes in one of these ways:

* **A move** (`moving`). A user begins it, or a drain or a constraint does (`evictions`).
* **A lost primary** (`volumes.failover`).
* **A conflict.** Another node or a backup has a newer or diverged copy (`volumes.contents`). The primary stays until the
  operator chooses which copy to use (`volumes.promotion`).

A lost primary's *lease*, its permission to run the volume's tasks, must expire before another node takes over. The leader
times that with its monotonic clock, from the moment when it first sees `leaving_since` without `keeps_lease` in the store.
A new leader starts counting again. Clocks of different hosts are never compared.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial

from swarm.basics.clock import seconds_of
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.storage.volumes import has_contents, has_lost, has_primary
from swarm.v1.types_pb2 import TASK_STATE_PENDING, Node, Volume, VolumeCopy

from orchestrator.core.controllers.leases import StateStopwatch
from orchestrator.core.controllers.losses import replacements_paused_until
from orchestrator.core.controllers.volumes.evictions import MAX_IDLE_MOVES, VolumeEvictions, may_need_volume_move
from orchestrator.core.controllers.volumes.moving import (
    FINAL_SYNC_TIMEOUT,
    cancel_moves_to_full_nodes,
    continue_volume_move,
    deadline_for_silent_move_target,
    may_renew_lease_during_move,
)
from orchestrator.core.queries.gaps import silence_deadline
from orchestrator.core.store import Change, Decision, Snapshot, Update, copy_of, earliest, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.core.volumes.contents import (
    contents_conflict_on_node,
    needs_backup_repository_scan,
    node_yet_to_report_volumes,
    nodes_never_given_volume,
)
from orchestrator.core.volumes.copies import RequirementsCache, choose_copy_nodes
from orchestrator.core.volumes.failover import (
    FailoverClock,
    replace_lost_primary_when_due,
    replace_unfit_primary_when_due,
)
from orchestrator.core.volumes.first_primary_node import find_first_primary
from orchestrator.core.volumes.given_volumes import record_volumes_of_withdrawn_copies
from orchestrator.core.volumes.moved_caches import clear_lost_primary_of_cache
from orchestrator.core.volumes.moves import finish_namesake_move
from orchestrator.core.volumes.patterns import apply_patterns
from orchestrator.core.volumes.primary_nodes import (
    is_primary_lost,
    set_primary,
)
from orchestrator.core.volumes.sets import copy_set_ids_by_volume

VOLUMES_STEP = "the controller of volumes"


@dataclass
class VolumePrimaries:
    """Chooses each volume's primary node in each round of the control loop, and begins and continues moves.

    It also times how long each volume has been leaving its node. A new leader starts without any timers."""

    max_idle_moves: int = MAX_IDLE_MOVES
    is_blocked: bool = False  # in the last round, a volume should have begun to move and could not
    # The names of volumes that rounds skip, because drains leave hundreds. Remove one if it, its reports or any node change.
    settled_volumes: set[str] = field(default_factory=set)
    _leaving: StateStopwatch = field(default_factory=StateStopwatch)

    def step(
        self, snapshot: Snapshot, now: float, steady: float, faults: Faults, new_id: Callable[[], str]
    ) -> Decision:
        """Decides the primary node and the copies of each volume, and begins automatic moves.

        `now` is the wall-clock time, `steady` the monotonic time, both in seconds."""
        if node_yet_to_report_volumes(snapshot) is not None:
            return Decision()
        before = snapshot
        changes: list[Change] = []
        with faults.guard("the controller that applies volume name patterns"):
            declared = apply_patterns(snapshot, new_id)
            snapshot, changes = snapshot.with_changes(declared) if declared else snapshot, declared
        with faults.guard(VOLUMES_STEP):
            if crowded := cancel_moves_to_full_nodes(snapshot):
                snapshot, changes = snapshot.with_changes(crowded), [*changes, *crowded]
        wakes: list[float | None] = []
        demands = RequirementsCache()
        volumes = sorted(snapshot.table(kinds.VOLUME), key=lambda volume: volume.id)
        sets: Mapping[str, str] = {volume.id: volume.copy_set for volume in volumes}
        with faults.guard(VOLUMES_STEP):  # otherwise the sets stay as they are
            sets = copy_set_ids_by_volume(snapshot)
        for volume in volumes:
            with faults.guard(VOLUMES_STEP, kinds.VOLUME, volume.id):
                is_skipped = volume.spec.name in self.settled_volumes and _needs_no_decision(volume)
                if is_skipped or not has_primary(volume) or needs_backup_repository_scan(snapshot, volume):
                    continue
                if released := clear_lost_primary_of_cache(snapshot, volume):
                    snapshot, changes = snapshot.with_changes(released), [*changes, *released]
                    continue
                changed = copy_of(volume)
                changed.copy_set = sets.get(volume.id, "")
                waited = self._seconds_since_leaving(volume, steady)
                wakes.append(decide_primary(snapshot, changed, now, waited))
                # Its first copies wait for the next round if `copy_set` is not stored yet, so that they can join that set.
                if volume.copies or (volume.home.node_id and volume.copy_set == changed.copy_set):
                    wakes.append(_update_copy_nodes(snapshot, changed, now, demands))
                if changed != volume:
                    snapshot = snapshot.with_changes([Update(changed)])  # the volume's siblings follow it
                    changes.append(Update(changed))
                elif volume.HasField("namesake") and (ended := finish_namesake_move(snapshot, volume)):
                    snapshot = snapshot.with_changes(ended)
                    changes += ended
                elif (
                    _needs_no_decision(volume)
                    and not is_primary_lost(snapshot, volume)
                    and not nodes_never_given_volume(snapshot, volume.spec.name)
                ):
                    self.settled_volumes.add(volume.spec.name)
        changes += self._begin_automatic_moves(snapshot, now, faults, new_id)
        with faults.guard(VOLUMES_STEP):
            changes += record_volumes_of_withdrawn_copies(before, changes)
        return Decision(tuple(changes), earliest(wakes))

    def begin_moves_for_new_tasks(
        self, snapshot: Snapshot, now: float, faults: Faults, new_id: Callable[[], str]
    ) -> list[Change]:
        """Begins the moves of volumes that new tasks need.

        This runs before the scheduler, which would otherwise advise users to start the tasks without their data."""
        with faults.guard(VOLUMES_STEP):
            new = (task for task in snapshot.tasks.unplaced() if task.status.state < TASK_STATE_PENDING)
            if (
                any(may_need_volume_move(snapshot, task) for task in new)
                and node_yet_to_report_volumes(snapshot) is None
            ):
                return self._begin_automatic_moves(snapshot, now, faults, new_id)
        return []

    def _begin_automatic_moves(
        self, snapshot: Snapshot, now: float, faults: Faults, new_id: Callable[[], str]
    ) -> list[Change]:
        evictions = VolumeEvictions(snapshot, now, new_id, self.max_idle_moves)
        evictions.decide(faults)
        self.is_blocked = evictions.is_blocked
        return evictions.changes

    def _seconds_since_leaving(self, volume: Volume, steady: float) -> float:
        """The seconds since this leader first saw that the volume is leaving its primary node.

        The count starts again when the managers stop renewing that node's lease."""
        primary = volume.home
        state = primary.leaving_since.ToNanoseconds(), primary.keeps_lease
        return self._leaving.elapsed(volume.id, state if primary.HasField("leaving_since") else None, steady)


def _needs_no_decision(volume: Volume) -> bool:
    """Whether rounds can skip the volume: it has files on its primary node, and no copies, backups, move or conflict."""
    home = volume.home
    is_changing = home.next_node_id or home.promoted_node_id or home.conflict or home.HasField("leaving_since")
    has_more = volume.spec.copies.count or volume.copies or volume.spec.backups.target or volume.HasField("namesake")
    return home.filled and not is_changing and not has_more


def decide_primary(snapshot: Snapshot, volume: Volume, now: float, waited: float) -> float | None:
    """Decides which node is the volume's primary, and changes `volume.home` accordingly.

    Returns when to decide again, as wall-clock time.

    `waited` is the seconds since this leader first saw that the volume is leaving its primary."""
    primary = volume.home
    if not primary.node_id:
        if node_id := find_first_primary(snapshot, volume):
            set_primary(snapshot, volume, node_id, now, keeps_own=True)
        return None
    node = snapshot.nodes.get(primary.node_id)
    if primary.keeps_lease and not may_renew_lease_during_move(snapshot, volume, node, waited):
        primary.keeps_lease, waited = False, 0.0  # the wait for the lease begins when this is committed
    if not primary.next_node_id:
        primary.ClearField("stopping_first")
    clock = FailoverClock(now, waited, partial(replacements_paused_until, snapshot, now))
    if node is None or has_lost(node, volume):
        if node is not None and is_out_of_service(node) and not primary.promoted_node_id:
            return replace_unfit_primary_when_due(snapshot, volume, node, clock)
        return _handle_lost_primary(snapshot, volume, node, clock)
    conflict = contents_conflict_on_node(snapshot, volume.spec.name, node)
    primary.conflict = conflict is not None
    if primary.conflict and primary.promoted_node_id:
        return replace_lost_primary_when_due(snapshot, volume, node, clock)
    primary.promoted_node_id, primary.promoted_own, primary.promoted_empty = "", False, False
    primary.filled |= has_contents(node, volume)  # a report that was cut may lack them
    if conflict is not None and conflict.may_be_late_report and waited < FINAL_SYNC_TIMEOUT:
        # A copy's report may have overtaken that of the primary node, so a move waits for the next one.
        return now + FINAL_SYNC_TIMEOUT - waited if primary.HasField("leaving_since") else None
    if primary.HasField("leaving_since") and seconds_of(primary.leaving_since) < seconds_of(node.status.since) <= now:
        primary.ClearField("leaving_since")  # the node was down since then, so a move must become ready again
    return deadline_for_silent_move_target(snapshot, volume, node, now) or continue_volume_move(
        snapshot, volume, node, now, waited
    )


def _handle_lost_primary(snapshot: Snapshot, volume: Volume, node: Node | None, clock: FailoverClock) -> float | None:
    """Fails a volume over if it can, because its primary node is down or removed. Returns when to decide again.

    A move in progress survives a short outage of that node, unless a copy takes over meanwhile."""
    primary, source, target = volume.home, volume.home.node_id, volume.home.next_node_id
    ends = silence_deadline(node, clock.now) if target and not primary.promoted_node_id else None
    wake_at = replace_lost_primary_when_due(snapshot, volume, node, clock)
    if ends and volume.home.node_id == source:
        volume.home.next_node_id = target
    return earliest([wake_at, ends])


def _update_copy_nodes(snapshot: Snapshot, volume: Volume, now: float, demands: RequirementsCache) -> float | None:
    """Chooses the nodes that keep copies of the volume, and writes them into `volume`. Returns when to choose again."""
    if volume.home.node_id and (is_primary_lost(snapshot, volume) or volume.home.conflict):
        return None  # no node can make a new copy, so keep all existing ones
    chosen = choose_copy_nodes(snapshot, volume, now, demands) if volume.home.node_id else None
    nodes = [copy.node_id for copy in volume.copies]
    if chosen is None or list(chosen.nodes) != nodes:
        del volume.copies[:]
        if chosen is not None:
            volume.copies.extend(VolumeCopy(node_id=node_id) for node_id in chosen.nodes)
    return chosen.wake_at if chosen is not None else None
