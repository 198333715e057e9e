"""The rule for stopping a member of a quorum on purpose. `disruption` applies it instead of the update's parallelism.

A *quorum* is a group of slots, its *members*, that works only while a majority is healthy, as in etcd.

Planned work, such as an update or a drain, stops one member at a time, and a healthy one only if a healthy majority remains.
A member is *changing* from the moment when its task has to stop until its new task has served for a while. Meanwhile no
other healthy member may stop. A member that is neither healthy nor changing blocks the others only if they would lack a
majority without it. A member that is not healthy may always stop.

The rule reads only the store, so a new leader continues the work of the old one.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.modes import current_replicas, mode_name
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.service_view import NodeCondition, ServiceState
from orchestrator.core.queries.quorums import (
    MemberId,
    QuorumMember,
    leaves_enough_members,
    quorum_members_in_service,
    services_replicating_data_of,
)
from orchestrator.core.queries.update_status import IN_PROGRESS, is_paused, is_rollback
from orchestrator.core.services.update_defaults import active_update_config, monitor_period
from orchestrator.core.services.verdicts import task_failing_update, why_update_failed
from orchestrator.core.store.states import has_run, is_serving, is_stuck, is_wanted
from orchestrator.core.volumes.primary_nodes import volumes_with_primary

SETTLE_TIME = 5.0  # seconds after a member has stopped, moved or started, in which no other member may stop
_UP = (NodeCondition.OK, NodeCondition.DRAINING, NodeCondition.DATA_MOVING)


class MemberHealth(NamedTuple):
    """Whether one member of a quorum is healthy, and whether planned work is changing it."""

    member: QuorumMember
    is_healthy: bool  # and not about to stop
    is_changing: bool
    settles_at: float = 0.0  # wall-clock time; until then it is changing in any case


def blocking_members(member_health: Sequence[MemberHealth], stopping: Collection[MemberId]) -> list[MemberHealth]:
    """The members of a quorum that keep those in `stopping` from stopping now. Empty if they may stop.

    If `stopping` has too many members even for a healthy quorum, the result is these members themselves."""
    going = [each for each in member_health if each.member.id in stopping and each.is_healthy]
    others = [each for each in member_health if each.member.id not in stopping]
    if not going:
        return []
    if not leaves_enough_members(len(member_health), sum(each.is_healthy for each in others)):
        return [each for each in others if not each.is_healthy] or going
    return [each for each in others if each.is_changing]


def would_lack_majority(member_health: Sequence[MemberHealth], stopping: Collection[MemberId]) -> bool:
    """Whether stopping these members would leave no healthy majority, even after all changing members have become healthy."""
    hoped = [MemberHealth(each.member, each.is_healthy or each.is_changing, False) for each in member_health]
    return bool(blocking_members(hoped, stopping))


def health_of_members(state: ServiceState) -> list[MemberHealth]:
    """The health of each member of the service's quorum, including the members that belong to other services.

    If a service is in no quorum but has a volume for each slot, its own slots are the members. Otherwise the list is empty."""
    found: list[MemberHealth] = []
    for service in services_replicating_data_of(state.snapshot, state.service):
        revision = state.snapshot.revisions[service.revision_id]
        own = state if service.id == state.service.id else ServiceState(state.snapshot, service, revision, state.now)
        members = list(quorum_members_in_service(state.snapshot, service))
        found += (_member_health(own, member, len(members)) for member in members)
    return found


def _member_health(state: ServiceState, member: QuorumMember, slots: int) -> MemberHealth:
    service, settles_at = state.service, _member_blocks_others_until(state, member)
    serving = [task for task in member.tasks if is_serving(task) and state.node_condition(task) in _UP]
    serving = [task for task in serving if not task.verdict.failure]
    is_healthy = not service.stopped and not all(state.is_about_to_stop(task) for task in serving)
    shrinks = mode_name(service.spec) == "replicated" and not service.waiting and slots > current_replicas(service)
    is_replaced = not is_healthy and (bool(serving) or _is_replacement_under_way(state, member))
    is_changing = is_replaced or shrinks or settles_at > state.now or _is_about_to_fail_update(state, member, slots)
    return MemberHealth(member, is_healthy, is_changing, settles_at)


def _is_replacement_under_way(state: ServiceState, member: QuorumMember) -> bool:
    """Whether the member's old task is stopping, its volumes are moving, or its new task is starting.

    A new task is ignored if it has an error, fits no node, replaces a failed task, or is on a node that is down or removed."""
    wanted = [task for task in member.tasks if is_wanted(task)]
    if any(not is_wanted(task) and not state.no_longer_blocks_successor(task) for task in member.tasks):
        return True
    if any(home.next_node_id and home.HasField("leaving_since") for home in _volume_homes_of_member(state, member)):
        return True
    return any(
        task.status.state < types.TASK_STATE_RUNNING
        and not (is_stuck(task) or task.status.error)
        and state.node_condition(task) in _UP
        for task in wanted[-1:]
    )


def _volume_homes_of_member(state: ServiceState, member: QuorumMember) -> list[types.VolumeHome]:
    volumes = volumes_with_primary(state.snapshot, state.spec_with_sidecars, state.service.spec.name, member.slot)
    return [volume.home for volume in volumes]


def _member_blocks_others_until(state: ServiceState, member: QuorumMember) -> float:
    """The wall-clock time until which no other member may stop, because this one has just stopped, moved or started.

    After an update of this member, the others also wait for the update's delay and monitor period. So a faulty version
    reaches only one member."""
    service, config, task = state.service, active_update_config(state.service), member.serving
    stopped = (each for each in member.tasks if each.status.state == types.TASK_STATE_SHUTDOWN and has_run(each))
    steps = [
        *(each.status.recorded_at for each in stopped),
        *(home.since for home in _volume_homes_of_member(state, member)),
    ]
    ends = [seconds_of(step) + SETTLE_TIME for step in steps]
    if task is not None:
        waits = [SETTLE_TIME]
        if not state.is_outdated(task) and any(each.revision_id != task.revision_id for each in member.tasks[-2:]):
            is_updating = service.update_status.state in IN_PROGRESS
            waits += [seconds_of(config.delay), monitor_period(config) if is_updating else 0.0]
            ends.append(state.crash_watch_ends_at or 0.0)
        ends.append(seconds_of(task.status.recorded_at) + max(waits))
    return max(ends, default=0.0)


def _is_about_to_fail_update(state: ServiceState, member: QuorumMember, slots: int) -> bool:
    """Whether this member's failure is about to pause or roll back the update.

    The quorum's other services must learn of that before they stop a member (`update_failure_in_quorum`)."""
    if (
        state.service.update_status.state != types.UPDATE_STATE_UPDATING
        or state.service.waiting
        or state.service.stopped
    ):
        return False
    failed = task_failing_update(state.service, member.tasks, state.now)
    return failed is not None and bool(why_update_failed(state.service, [failed], slots))


def update_failure_in_quorum(state: ServiceState, service: types.Service) -> str:
    """Why the update of another service in the same quorum has failed since this service's update began.

    Empty if none has failed. `service` has the status of this service's update."""
    status = service.update_status
    if (
        status.state != types.UPDATE_STATE_UPDATING
        or service.spec.update.failure_action == types.FAILURE_ACTION_CONTINUE
    ):
        return ""
    for peer in services_replicating_data_of(state.snapshot, service):
        has_failed = (is_paused(peer) or is_rollback(peer)) and peer.update_status.cause == types.UPDATE_CAUSE_FAILURE
        at = peer.update_status.started_at if is_rollback(peer) else peer.update_status.completed_at
        if has_failed and peer.id != service.id and seconds_of(at) > seconds_of(status.started_at):
            return peer.update_status.reason.partition("; ")[0]
    return ""
