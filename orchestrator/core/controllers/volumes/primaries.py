"""Decides which node is the primary node of a volume (`Volume.home`).

The first primary is the node with the current contents, or if there are none, the node of the first task. Later the
primary changes in one of these ways:

* **A move.** `next_node_id` names the new primary, which gets a copy while the tasks run. When it has a recent copy,
  and the old primary has compared that with the volume, `leaving_since` stops the tasks. The old primary sends the rest, and
  the new one reports a complete copy (`settled`). Then it becomes the primary. If anything fails before that, the old primary
  stays, and the tasks start there again. A move does not wait for the comparison while the old primary is unfit or shuts down.
  It outlasts a short silence of either node. Slow services stop before the others (`stopping`). While the tasks stop, the
  lease is still renewed (`keeps_lease`), unless the old primary is lost or unfit.
* **A lost primary.** The newest copy is promoted if the operator requests it (`promoted_node_id`), or after the volume's
  failover time. Removing the node changes neither. With a failover time, the old primary may still run tasks
  with it, and its lease must expire first. So `leaving_since` is committed as soon as the node is down: from then on no
  manager renews the lease. `TAKEOVER_DELAY` seconds later the lease has certainly expired.
  The tasks stay wanted meanwhile (`outages`). If the node returns first, `leaving_since` is withdrawn, and they continue.
  A copy with a known difference gives way to another one that is almost as new.
  An unfit primary may still stop its tasks and send the rest. Then the copy takes over at once, as in a move.
  A primary that is up is lost too if it once reported the contents (`filled`) and no longer does. Then the operator decides.
* **A conflict.** Newer or diverged contents are known (`volumes.contents`). Nothing happens until the
  operator promotes one set of contents.

No automatic decision discards newer or diverged contents, except those of the lost primary and of a copy that gave way.

The leader times the lease with its monotonic clock, from the moment when it first sees `leaving_since` without `keeps_lease`
in the store. A new leader starts counting again. Clocks of different hosts are never compared.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from google.protobuf.timestamp_pb2 import Timestamp
from swarm.basics.clock import seconds_of, timestamp
from swarm.rules import volume_versions as versions
from swarm.rules.task_causes import is_out_of_service
from swarm.specs.scheduling.leases import TAKEOVER_DELAY
from swarm.specs.storage.volumes import has_contents, has_lost, has_primary
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, Node, Task, Volume, VolumeCopy

from orchestrator.core.controllers.disruption import holding_on
from orchestrator.core.controllers.leases import Stopwatch
from orchestrator.core.controllers.losses import doubt_ends
from orchestrator.core.controllers.volumes.stopping import stop_time, stopping_first
from orchestrator.core.queries.gaps import gap_ends
from orchestrator.core.queries.quorums import is_member, member_id
from orchestrator.core.scheduler.members import ranking_for_move
from orchestrator.core.store import Change, Decision, Snapshot, Update, copy_of, earliest, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.core.store.states import has_run, is_live, is_wanted
from orchestrator.core.volumes.contents import (
    Candidate,
    awaited_node,
    candidates,
    conflict_on,
    has_unknown_backups,
    is_current,
    on_node,
)
from orchestrator.core.volumes.copies import can_receive, can_run, choose_copies, demands_on, rank, siblings
from orchestrator.core.volumes.homes import (
    Copy,
    avoided_for,
    copies_of,
    has_difference,
    is_lost,
    note_rewind,
    others_in_set,
    recent_for,
    report_of,
    set_primary,
    users_of,
    uses,
    volume_sets,
    volumes_with_primary,
)
from orchestrator.core.volumes.members import quorum_using
from orchestrator.core.volumes.sets import copy_sets, failover_time
from orchestrator.core.volumes.writers import volume_names

# Seconds for a stopped volume to reach its new primary. Then the tasks restart on the old one.
FINAL_SYNC_TIMEOUT = 600.0
FAILING_SYNC_TIMEOUT = 30.0  # the same if the old primary reports a problem
SILENT_TARGET_TIMEOUT = 15.0  # the same from when the new primary is down because it is silent
HOLD_CHECK_INTERVAL = 2.0  # seconds; changes of tasks do not trigger a look at the volumes
VOLUMES_STEP = "the controller of volumes"


@dataclass
class VolumePrimaries:
    """The leader's timers for volumes that are leaving their primary node. A new leader starts with an empty one."""

    _leaving: Stopwatch = field(default_factory=Stopwatch)

    def step(self, snapshot: Snapshot, now: float, steady: float, faults: Faults) -> Decision:
        """Decides for all volumes. `now` is the wall-clock time, `steady` the monotonic time, both in seconds."""
        if awaited_node(snapshot) is not None:
            return Decision()
        changes: list[Change] = []
        wakes: list[float | None] = []
        volumes = sorted(snapshot.table(kinds.VOLUME), key=lambda volume: volume.id)
        sets: Mapping[str, str] = {volume.id: volume.copy_set for volume in volumes}
        with faults.guard(VOLUMES_STEP):  # otherwise the sets stay as they are
            sets = copy_sets(snapshot)
        for volume in volumes:
            with faults.guard(VOLUMES_STEP, kinds.VOLUME, volume.id):
                if not has_primary(volume) or has_unknown_backups(snapshot, volume):
                    continue
                changed = copy_of(volume)
                changed.copy_set = sets.get(volume.id, "")
                waited = self._waited(volume, steady)
                wakes += [decide_primary(snapshot, changed, now, waited), _renew_copies(snapshot, changed, now)]
                if changed != volume:
                    snapshot = snapshot.with_changes([Update(changed)])  # the volume's siblings follow it
                    changes.append(Update(changed))
        return Decision(tuple(changes), earliest(wakes))

    def _waited(self, volume: Volume, steady: float) -> float:
        """The seconds since this leader first saw that the volume is leaving its primary, with or without its lease."""
        primary = volume.home
        state = primary.leaving_since.ToNanoseconds(), primary.keeps_lease
        return self._leaving.elapsed(volume.id, state if primary.HasField("leaving_since") else None, steady)


def decide_primary(snapshot: Snapshot, volume: Volume, now: float, waited: float) -> float | None:
    """Changes `volume.home` if that is due. Returns when to decide again, as wall-clock time.

    `waited`: the seconds for which the volume has certainly been leaving its primary."""
    primary = volume.home
    if not primary.node_id:
        if node_id := _first_primary(snapshot, volume):
            set_primary(snapshot, volume, node_id, now, keeps_own=True)
        return None
    node = snapshot.nodes.get(primary.node_id)
    if primary.keeps_lease and not _may_keep_lease(snapshot, volume, node, waited):
        primary.keeps_lease, waited = False, 0.0  # the wait for the lease begins when this is committed
    if not primary.next_node_id:
        primary.ClearField("stopping_first")
    if node is None or has_lost(node, volume):
        if node is not None and is_out_of_service(node) and not primary.promoted_node_id:
            return _leave_unfit(snapshot, volume, node, now, waited)
        return _pause_move(snapshot, volume, node, now, waited)
    conflict = conflict_on(snapshot, volume.spec.name, node)
    primary.conflict = conflict is not None
    if primary.conflict and primary.promoted_node_id:
        return _replace_lost(snapshot, volume, node, now, waited)
    primary.promoted_node_id, primary.promoted_own, primary.promoted_empty = "", False, False
    primary.filled = has_contents(node, volume)
    if conflict is not None and conflict.may_be_late_report and waited < FINAL_SYNC_TIMEOUT:
        # A copy's report may have overtaken that of the primary node, so a move waits for the next one.
        return now + FINAL_SYNC_TIMEOUT - waited if primary.HasField("leaving_since") else None
    if primary.HasField("leaving_since") and seconds_of(primary.leaving_since) < seconds_of(node.status.since) <= now:
        primary.ClearField("leaving_since")  # the node was down since then, so a move must become ready again
    return _awaits_target(snapshot, volume, node, now) or _move(snapshot, volume, node, now, waited)


def _first_primary(snapshot: Snapshot, volume: Volume) -> str:
    """The node where tasks use the volume, or else the only one with current contents. Empty if there is none."""
    found = [each for each in candidates(snapshot, volume.spec.name) if not each.is_empty]
    current = [each for each in found if each.is_own and is_current(each, found)]
    node_id = _last_user(snapshot, volume)
    if not found or any(each.node_id == node_id for each in current):
        return node_id
    current = [each for each in current if not each.is_standalone] or current
    return current[0].node_id if len(current) == 1 else ""


def _last_user(snapshot: Snapshot, volume: Volume) -> str:
    """The node of the newest task that uses the volume. It had no copies before. Empty if there is no such task."""
    users = [
        task
        for service in snapshot.services
        if uses(snapshot, service, volume)
        for task in snapshot.tasks.of_service(service.id)
        if task.node_id in snapshot.nodes
        and (has_run(task) or is_live(task))
        and volume.id
        in [used.id for used in volumes_with_primary(snapshot, service.spec.task, task.service_name, task.slot)]
    ]
    newest = max(users, key=lambda task: (task.status.HasField("running_since"), task.meta.created_index), default=None)
    return newest.node_id if newest is not None else ""


# ------------------------------------------------------------------------------------------------------- lost primaries


def _leave_unfit(snapshot: Snapshot, volume: Volume, node: Node, now: float, waited: float) -> float | None:
    copy, primary = successor_copy(snapshot, volume), volume.home
    if copy is None:  # so the lease continues, and the tasks serve as well as they can
        return None
    if primary.HasField("leaving_since") and copy.held.settled == primary.leaving_since:
        set_primary(snapshot, volume, copy.node.id, now)
        return None
    return _replace_lost(snapshot, volume, node, now, waited)


def _replace_lost(snapshot: Snapshot, volume: Volume, node: Node | None, now: float, waited: float) -> float | None:
    primary = volume.home
    if primary.next_node_id:  # this node may have the newest copy
        if primary.next_node_id not in [copy.node_id for copy in volume.copies]:
            volume.copies.add(node_id=primary.next_node_id)
        primary.next_node_id = ""
    found, promoted = candidates(snapshot, volume.spec.name), primary.promoted_node_id
    if not promoted and node is None and (back := _joined_again(volume, found)):
        set_primary(snapshot, volume, back.node_id, now, keeps_own=True, given_up=[back])
        return None
    if not promoted and not copies_of(snapshot, volume):
        return None
    fails_over = volume.spec.copies.HasField("failover")
    is_leased = fails_over if node is None else report_of(node, volume).leased
    if is_leased and not primary.HasField("leaving_since"):
        primary.leaving_since.CopyFrom(timestamp(now))
        return now + TAKEOVER_DELAY
    due = now + TAKEOVER_DELAY - waited if is_leased else now
    if not promoted:
        if not (fails_over and is_leased):
            return None  # the operator has to decide
        since = primary.leaving_since if node is None else node.status.since
        due = max(due, seconds_of(since) + failover_time(snapshot, volume), doubt_ends(snapshot, now))
    if due > now:
        return due
    if promoted:
        take_promoted(snapshot, volume, now)
    elif copy := successor_copy(snapshot, volume):
        lost = [
            each for each in found if each.node_id in (primary.node_id, copy.node.id) and _is_replaced(each, volume)
        ]
        set_primary(snapshot, volume, copy.node.id, now, copy.held.contents_at, given_up=lost)
    return None


def _is_replaced(candidate: Candidate, volume: Volume) -> bool:
    """Whether the candidate is the primary's own volume, or a copy on another node."""
    return candidate.is_own == (candidate.node_id == volume.home.node_id)


def successor_copy(snapshot: Snapshot, volume: Volume) -> Copy | None:
    """The copy that takes over from a lost primary automatically. None if that would discard other contents, or
    put the member of a quorum back."""
    primary, found = volume.home, candidates(snapshot, volume.spec.name)
    lost = on_node(found, primary.node_id, own=True)
    last = primary.removed.contents if lost is None else lost.contents
    others, copies = [each for each in found if each is not lost], copies_of(snapshot, volume)

    def may_take_over(copy: Copy) -> bool:
        reported = on_node(others, copy.node.id, own=False)
        assert reported is not None
        was_passed_over = versions.supersedes(last.version, reported.contents.version.term)
        is_behind = versions.contains(last.version, reported.contents.version)
        avoided = (on_node(others, each.node.id, own=False) for each in avoided_for(snapshot, volume, copy, copies))
        ignored = [each for each in avoided if each and each.contents.version.term == reported.contents.version.term]
        counted = [each for each in others if each not in ignored]
        return copy.is_reachable and is_current(reported, counted) and (is_behind or not was_passed_over)

    beside, demands = _nodes_of_siblings(snapshot, volume), demands_on(snapshot, volume)
    fit = [] if primary.conflict or quorum_using(snapshot, volume) else filter(may_take_over, copies)

    def distance(copy: Copy) -> tuple[bool, bool, int, bool]:
        left_out = sum(not _can_join(snapshot, each, volume, copy.node) for each in others_in_set(snapshot, volume))
        differs = has_difference(snapshot, volume, copy.node)
        return not can_run(copy.node, demands), copy.node.id not in beside, left_out, differs

    return min(fit, key=distance, default=None)


def _can_join(snapshot: Snapshot, other: Volume, lost: Volume, node: Node) -> bool:
    """Whether another volume of a lost volume's set can continue on the node, or does so already."""
    if other.home.node_id != lost.home.node_id:
        return other.home.node_id == node.id
    has_copy = any(copy.node.id == node.id for copy in copies_of(snapshot, other))
    return has_copy and can_run(node, demands_on(snapshot, other))


def take_promoted(snapshot: Snapshot, volume: Volume, now: float) -> None:
    """Carries out the operator's choice, which supersedes all other known contents. It waits while their node is down."""
    primary = volume.home
    found = candidates(snapshot, volume.spec.name, also=primary.promoted_node_id)
    node_id, chosen = primary.promoted_node_id, on_node(found, primary.promoted_node_id, own=primary.promoted_own)
    if primary.promoted_empty:
        set_primary(snapshot, volume, node_id, now, Timestamp(), given_up=found)
    elif chosen is None:
        primary.promoted_node_id = ""
    elif chosen.is_reachable:
        at = None if chosen.is_own else chosen.contents.contents_at
        is_earlier = 0 < chosen.contents.generation < primary.generation  # a move or a failover left it behind
        set_primary(snapshot, volume, node_id, now, at, keeps_own=chosen.is_own, given_up=found)
        if is_earlier and chosen.used is not None:
            note_rewind(volume, chosen.used.used_at)


def _joined_again(volume: Volume, found: Sequence[Candidate]) -> Candidate | None:
    """The contents of a removed primary whose host has joined again."""
    for each in found:
        is_that_host = each.node is not None and each.node.description.hostname == volume.home.removed.hostname
        is_its_volume = each.contents.version.term == volume.home.removed.contents.version.term
        if is_that_host and is_its_volume and each.is_own and each.is_reachable and is_current(each, found):
            return each
    return None


# ---------------------------------------------------------------------------------------------------------------- moves


def _pause_move(snapshot: Snapshot, volume: Volume, node: Node | None, now: float, waited: float) -> float | None:
    """Like `_replace_lost`. But a move outlasts a short silence of the old primary, unless a copy takes over meanwhile."""
    primary, source, target = volume.home, volume.home.node_id, volume.home.next_node_id
    ends = gap_ends(node, now) if target and not primary.promoted_node_id else None
    wake_at = _replace_lost(snapshot, volume, node, now, waited)
    if ends and volume.home.node_id == source:
        volume.home.next_node_id = target
    return earliest([wake_at, ends])


def _awaits_target(snapshot: Snapshot, volume: Volume, node: Node, now: float) -> float | None:
    """Until when a move waits for its silent target. None if it does not."""
    primary, target = volume.home, snapshot.nodes.get(volume.home.next_node_id)
    if node.description.shutting_down or primary.conflict:
        return None
    return gap_ends(target, now, SILENT_TARGET_TIMEOUT) if primary.HasField("leaving_since") else gap_ends(target, now)


def _move(snapshot: Snapshot, volume: Volume, node: Node, now: float, waited: float) -> float | None:
    primary = volume.home
    target = snapshot.nodes.get(primary.next_node_id)
    if target is None or not can_receive(target) or primary.conflict:
        # The target is lost, the contents are not the right ones, or the old primary came back before a copy took over.
        primary.next_node_id, primary.rate = "", 0
        primary.ClearField("leaving_since")
        if node.spec.availability == AVAILABILITY_DRAIN and not primary.conflict:
            primary.next_node_id = drain_target(snapshot, volume)
        return None
    is_empty = primary.HasField("contents_at") and not primary.contents_at.ToNanoseconds() and not primary.filled
    if is_empty and any(other.home.node_id != node.id for other in siblings(snapshot, volume)):
        # No task could start with it, so there is nothing to send.
        set_primary(snapshot, volume, target.id, now, Timestamp())
        return None
    if not primary.HasField("leaving_since"):
        together = [other for other in siblings(snapshot, volume) if other.home.next_node_id == target.id]
        if not all(
            _has_arrived(node, target, each, now) and not _awaits_comparison(node, target, each)
            for each in (volume, *together)
        ):
            primary.ClearField("stopping_first")
            return None
        if _is_held(snapshot, node, [volume, *together], now):
            primary.ClearField("stopping_first")
            return now + HOLD_CHECK_INTERVAL
        return _stop_tasks(snapshot, volume, node, together, now)
    return _settle(snapshot, volume, node, target, now=now, waited=waited)


def _is_held(snapshot: Snapshot, node: Node, volumes: Sequence[Volume], now: float) -> bool:
    """Whether the tasks of these volumes must keep serving for now: in a drain, or as members of a quorum."""
    is_drain = node.spec.availability == AVAILABILITY_DRAIN
    return any(
        holding_on(snapshot, task, now)
        for volume in volumes
        for task in _tasks_with(snapshot, volume, node.id)
        if is_drain or is_member(snapshot, snapshot.services[task.service_id])
    )


def _tasks_with(snapshot: Snapshot, volume: Volume, node_id: str) -> Iterator[Task]:
    """The tasks of the node whose slots use the volume."""
    users = {service.id: service.spec for service in users_of(snapshot, volume)}
    for task in snapshot.tasks.on_node(node_id):
        if (spec := users.get(task.service_id)) and volume.spec.name in volume_names(spec.task, spec.name, task.slot):
            yield task


def _stop_tasks(snapshot: Snapshot, volume: Volume, node: Node, together: Sequence[Volume], now: float) -> float:
    """Stops the next services of a volume that is ready to move. With the last ones, it begins to leave."""
    primary = volume.home
    primary.stopping_first[:] = [] if _is_emergency(node) else stopping_first(snapshot, [volume, *together])
    if primary.stopping_first:
        return now + HOLD_CHECK_INTERVAL
    primary.leaving_since.CopyFrom(timestamp(now))
    primary.keeps_lease = _may_keep_lease(snapshot, volume, node, 0.0)
    return now + FINAL_SYNC_TIMEOUT


def _may_keep_lease(snapshot: Snapshot, volume: Volume, node: Node | None, waited: float) -> bool:
    """Whether the volume's tasks stop for a move, as planned, and their grace periods last."""
    primary = volume.home
    if node is None or has_lost(node, volume) or node.status.HasField("unfit") or primary.promoted_node_id:
        return False
    is_moving = bool(primary.next_node_id) and primary.HasField("leaving_since")
    return is_moving and volume.spec.copies.HasField("failover") and waited < stop_time(snapshot, volume)


def _settle(snapshot: Snapshot, volume: Volume, node: Node, target: Node, *, now: float, waited: float) -> float | None:
    """Finishes a move whose tasks were marked for shutdown, when the target has everything or the timeout expires."""
    primary, held, problem = volume.home, report_of(target, volume), report_of(node, volume).problem
    if held.HasField("settled") and held.settled == primary.leaving_since:
        set_primary(snapshot, volume, target.id, now)
        return None
    stopping = (seconds_of(each.spec.task.container.stop_grace_period) for each in users_of(snapshot, volume))
    timeout = FAILING_SYNC_TIMEOUT if problem else FINAL_SYNC_TIMEOUT
    timeout += 2 * max(stopping, default=0.0)  # once for the connections of a task, and once for its process
    if waited >= timeout:
        primary.next_node_id = ""
        primary.ClearField("leaving_since")
        return None
    return now + (HOLD_CHECK_INTERVAL if primary.keeps_lease else timeout - waited)


def _has_arrived(node: Node, target: Node, volume: Volume, now: float) -> bool:
    """Whether the target has a recent copy, so that little is left to send."""
    held, recent = report_of(target, volume), recent_for(volume)
    is_recent = held.generation == volume.home.generation and seconds_of(held.contents_at) > now - recent
    own = report_of(node, volume)
    return (is_recent or own.sent_ahead_to == target.id) and not own.problem


def _awaits_comparison(node: Node, target: Node, volume: Volume) -> bool:
    """Whether the tasks must keep running on `node`, until it has compared the target's copy with the volume."""
    return not _is_emergency(node) and report_of(node, volume).compared_with != target.id


def _is_emergency(node: Node) -> bool:
    return node.status.HasField("unfit") or node.description.shutting_down


def _nodes_of_siblings(snapshot: Snapshot, volume: Volume) -> set[str]:
    return {other.home.next_node_id or other.home.node_id for other in siblings(snapshot, volume)}


def drain_target(snapshot: Snapshot, volume: Volume) -> str:
    """The node that gets a volume from a drained node. Empty if no node can run its tasks.

    It prefers the node with the other volumes of these tasks, then one apart from their peers and other replicas, and then
    the one with the newest copy."""
    together = [volume, *siblings(snapshot, volume)]
    demands = [demand for each in together for demand in demands_on(snapshot, each)]
    nodes = [copy.node for copy in copies_of(snapshot, volume)] + rank(snapshot, volume, {volume.home.node_id})
    beside = _nodes_of_siblings(snapshot, volume)
    leaving = [member_id(task) for task in _tasks_with(snapshot, volume, volume.home.node_id)]
    rankings = [ranking_for_move(snapshot, service, leaving) for service in users_of(snapshot, volume)]
    nodes.sort(key=lambda node: (node.id not in beside, max((crowding(node) for crowding in rankings), default=[])))
    fit = (node.id for node in nodes if can_receive(node) and can_run(node, demands))
    return next((node_id for node_id in fit if not any(_is_full(snapshot, each, node_id) for each in together)), "")


def _is_full(snapshot: Snapshot, volume: Volume, node_id: str) -> bool:
    """Whether a service of the volume has its maximum of replicas on the node, with those whose volumes move there."""
    for service in users_of(snapshot, volume):
        if limit := service.spec.task.placement.max_replicas_per_node:
            there = sum(task.service_id == service.id and is_wanted(task) for task in snapshot.tasks.on_node(node_id))
            others = (each for each in volume_sets(snapshot, service) if all(used.id != volume.id for used in each))
            arriving = sum(any(used.home.next_node_id == node_id for used in each) for each in others)
            if there + arriving >= limit:
                return True
    return False


def _renew_copies(snapshot: Snapshot, volume: Volume, now: float) -> float | None:
    if volume.home.node_id and (is_lost(snapshot, volume) or volume.home.conflict):
        return None  # no node can make a new copy, so keep all existing ones
    chosen = choose_copies(snapshot, volume, now) if volume.home.node_id else None
    nodes = [copy.node_id for copy in volume.copies]
    if chosen is None or list(chosen.nodes) != nodes:
        del volume.copies[:]
        if chosen is not None:
            volume.copies.extend(VolumeCopy(node_id=node_id) for node_id in chosen.nodes)
    return chosen.wake_at if chosen is not None else None
