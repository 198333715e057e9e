"""The rule for stopping a serving task on purpose, in an update, a drain, a rebalancing move or a reboot.

A serving task may stop only while the number of slots that are out of service, for any reason, is below the update's
parallelism. So planned work never turns the loss of one host into a full outage. A task that does not serve may always stop,
so that an update can still repair a broken service. A slot that the update itself has added is not counted while its task
fits no node.

A rollback may stop a task as long as another slot keeps serving. Updates and rollbacks finish without the *vacant* slots,
which do not serve and fit no node (`is_slot_vacant`). So they can finish while a host is down.

The slots of one drained node do not block each other, or a node with two replicas could never be emptied. But slots
with volumes of their own leave it one after another. A host that shuts down waits only briefly, and only for tasks that
are starting. So `node reboot` checks this rule before it shuts the host down.

The *members* of a quorum are tasks that need a majority to work, as in etcd. Whatever the update's settings, they stop
one at a time, and only while a healthy majority remains (`majority`).
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from functools import cached_property
from typing import NamedTuple

from swarm.basics.names import QUORUM_LABEL
from swarm.specs.scheduling.modes import is_job
from swarm.text.advice import swarmctl
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    TASK_STATE_COMPLETE,
    TASK_STATE_READY,
    UPDATE_STATE_UPDATING,
    Service,
    Task,
)

from orchestrator.core.controllers.majority import (
    MemberHealth,
    blocking_members,
    health_of_members,
    would_lack_majority,
)
from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, Slot
from orchestrator.core.queries.lookup import name_of_task
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.queries.quorums import forms_quorum, member_id, services_replicating_data_of
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.services.update_defaults import (
    active_update_config,
    advice_to_set_parallelism,
    is_rollback_running_or_paused,
)
from orchestrator.core.services.verdicts import task_failing_update
from orchestrator.core.store import Snapshot, earliest
from orchestrator.core.store.states import (
    has_run,
    is_healthy,
    is_serving,
    is_stuck,
    is_unplaceable,
    is_wanted,
    waits_for_predecessors_address,
)
from orchestrator.core.store.task_table import SlotKey, slot_key
from orchestrator.core.volumes.primary_nodes import volumes_with_primary
from orchestrator.core.volumes.slots import local_volume_names


def serves_on_live_node(state: ServiceState, task: Task) -> bool:
    """Whether the task is healthy, and its node is neither down nor removed."""
    return is_healthy(task) and state.node_condition(task) not in (NodeCondition.LOST, NodeCondition.GONE)


def has_serving_task(state: ServiceState, slot: Slot) -> bool:
    return any(serves_on_live_node(state, task) for task in slot.current)


def is_slot_vacant(state: ServiceState, slot: Slot, *, in_rollback: bool) -> bool:
    """Whether an update or rollback may finish without this slot, because it does not serve and its new task fits no node.

    Outside a rollback, the node on which the slot ran last must also be down or removed."""
    if not is_unplaceable(slot.newest) or state.is_outdated(slot.newest) or has_serving_task(state, slot):
        return False
    last = next(filter(has_run, reversed(slot.tasks)), None)
    is_lost = last is not None and state.node_condition(last) in (NodeCondition.LOST, NodeCondition.GONE)
    return in_rollback or is_lost


def _will_stay_down(state: ServiceState, task: Task) -> bool:
    """Whether the task is not expected to start serving by itself.

    That is so if it fits no node, is failing or has exited, or if it is a global service's task on a node that is down."""
    return is_stuck(task) or (not task.slot and state.node_condition(task) is NodeCondition.LOST)


def _keeps_serving(state: ServiceState, task: Task) -> bool:
    return serves_on_live_node(state, task) and not state.is_about_to_stop(task)


def _is_on_drained_node(snapshot: Snapshot, task: Task) -> bool:
    node = snapshot.nodes.get(task.node_id)
    return node is not None and node.spec.availability == AVAILABILITY_DRAIN


class UnavailableSlot(NamedTuple):
    """A slot that does not serve, or is about to stop."""

    task: Task  # its newest
    node_id: str  # where it ran last
    is_starting: bool = True


class BlockingSlot(NamedTuple):
    """A slot that keeps another slot's serving task from stopping, because it is down or its task is being replaced."""

    name: str
    is_lasting: bool  # the block will not end without a user's help
    is_serving: bool = False


@dataclass
class DisruptionBudget:
    """Decides which serving tasks of one service may stop in one round of the control loop.

    `keys` are the slots that the round reconciles (None means all), and `idle` are the service's other slots."""

    state: ServiceState
    keys: Collection[SlotKey] | None = None
    idle: Collection[SlotKey] = ()
    empties_node: bool = False  # the caller will stop all tasks of the node
    reboots_node: bool = False  # and it cannot stop them in turn
    _member_health: list[MemberHealth] | None = field(default=None, init=False)

    def try_reserve_stop(self, task: Task) -> bool:
        """Returns whether the task may stop now. If so, later calls treat its slot as out of service."""
        if self.blocking_slots(task):
            return False
        if self._stops_one_slot_at_a_time and serves_on_live_node(self.state, task):
            self.state.stopping.add(slot_key(task))
            self._member_health = None
        if self._is_limited_by_parallelism(task):
            self._slots_out_of_service.append(UnavailableSlot(task, task.node_id))
        return True

    def blocking_slots(self, task: Task) -> list[BlockingSlot]:
        """The slots that keep `task` from stopping. Empty if it may stop."""
        if self._is_quorum_member:
            return self._blocking_quorum_members(task)
        found = [
            BlockingSlot(name_of_task(each), _will_stay_down(self.state, each))
            for each in self._tasks_using_up_parallelism(task)
        ]
        return found or self._slots_with_own_volumes_blocking_drain(task)

    def next_unblock_at(self) -> float | None:
        """The wall-clock time at which a recently restarted or moved slot stops blocking the others. None if none does."""
        member_health = self.member_health() if self._stops_one_slot_at_a_time else ()
        return earliest(each.settles_at for each in member_health if each.settles_at > self.state.now)

    def member_health(self) -> list[MemberHealth]:
        if self._member_health is None:
            self._member_health = health_of_members(self.state)
        return self._member_health

    @cached_property
    def _is_quorum_member(self) -> bool:
        return forms_quorum(self.state.snapshot, self.state.service)

    @cached_property
    def _stops_one_slot_at_a_time(self) -> bool:
        """Whether the slots must stop one after another.

        That applies to the members of a quorum. While any node is drained, it also applies to slots with volumes of
        their own, unless the service updates all at once."""
        snapshot, service = self.state.snapshot, self.state.service
        if self._is_quorum_member or not services_replicating_data_of(snapshot, service):
            return self._is_quorum_member
        return not active_update_config(service).all_at_once and any(
            node.spec.availability == AVAILABILITY_DRAIN for node in snapshot.nodes
        )

    def _blocking_quorum_members(self, task: Task) -> list[BlockingSlot]:
        """The other members of the task's quorum that keep it from stopping.

        A member does so if it is being replaced or has only just been, or if it is unhealthy and the majority needs it."""
        state, member_health = self.state, self.member_health()
        if not serves_on_live_node(state, task) or task.canary:
            return []
        if state.is_shutting_down(task):
            others = (each for each in member_health if each.member.node_id != task.node_id)
            return [
                BlockingSlot(each.member.name, False) for each in others if each.is_changing and not each.is_healthy
            ]
        stopping = {member_id(task)}
        if self.reboots_node:
            stopping.update(each.member.id for each in member_health if each.member.node_id == task.node_id)
        is_lasting = would_lack_majority(member_health, stopping)
        return [
            BlockingSlot(each.member.name, is_lasting and not each.is_changing, each.is_healthy)
            for each in blocking_members(member_health, stopping)
        ]

    def _slots_with_own_volumes_blocking_drain(self, task: Task) -> list[BlockingSlot]:
        """The other slots whose tasks are being replaced or moved, if this task must wait for them to leave its drained node.

        Empty unless each slot has volumes of its own, and these other slots use up the update's parallelism."""
        state = self.state
        is_limited = self._stops_one_slot_at_a_time and self._is_limited_by_parallelism(task)
        if not is_limited or state.is_shutting_down(task):
            return []
        others = [each for each in self.member_health() if each.is_changing and each.member.id != member_id(task)]
        parallelism = active_update_config(state.service).parallelism or 1
        if len(others) < parallelism or not _is_on_drained_node(state.snapshot, task):
            return []
        return [BlockingSlot(each.member.name, False, each.is_healthy) for each in others]

    def _tasks_using_up_parallelism(self, task: Task) -> list[Task]:
        """The newest task of each slot that is out of service, if these slots use up the update's parallelism.

        Empty if `task` may stop."""
        if not self._is_limited_by_parallelism(task):
            return []
        unavailable, shuts_down = self._slots_out_of_service, self.state.is_shutting_down(task)
        if shuts_down or self.empties_node or _is_on_drained_node(self.state.snapshot, task):
            unavailable = [each for each in unavailable if each.node_id != task.node_id]
        found = [each.task for each in unavailable if each.is_starting or not shuts_down]
        if len(found) < (active_update_config(self.state.service).parallelism or 1):
            return []
        is_rolled_back = self.state.is_rolling_back and self.state.is_outdated(task)
        return [] if is_rolled_back and self._has_other_serving_slot(task) else found

    def _has_other_serving_slot(self, task: Task) -> bool:
        """Whether a task of another slot keeps serving if `task` stops."""
        stopping = {slot_key(each) for each in (task, *(slot.task for slot in self._slots_out_of_service))}
        others = (each for each in self.state.snapshot.tasks.of_service(task.service_id) if is_wanted(each))
        return any(
            slot_key(each) not in stopping and not each.canary and _keeps_serving(self.state, each) for each in others
        )

    def _is_limited_by_parallelism(self, task: Task) -> bool:
        """Whether the update's parallelism limits when this task may stop.

        The limit applies only to serving tasks. Exempt are the tasks of jobs, canaries and services that update all at once,
        tasks that were rejected for too many 5xx responses, and tasks whose volume is moving."""
        state, service = self.state, self.state.service
        if is_job(service.spec) or active_update_config(service).all_at_once:
            return False
        is_moving = state.node_condition(task) is NodeCondition.DATA_MOVING
        return serves_on_live_node(state, task) and not (task.canary or task.verdict.failure or is_moving)

    @cached_property
    def _slots_out_of_service(self) -> list[UnavailableSlot]:
        slots = self.state.slots(self.keys)
        # An idle slot has one task, on a node that is up. So the store's count shows whether all of them serve.
        healthy = sum(is_healthy(task) for slot in slots for task in slot.current)
        if self.state.snapshot.tasks.count_running_and_healthy(self.state.service.id)[1] < healthy + len(self.idle):
            slots += self.state.slots(self.idle)
        return [
            UnavailableSlot(slot.newest, _node_id_where_slot_last_ran(slot), self._is_slot_starting(slot))
            for slot in slots
            if self._is_slot_out_of_service(slot)
        ]

    def _is_slot_starting(self, slot: Slot) -> bool:
        return not _will_stay_down(self.state, slot.newest) and not has_serving_task(self.state, slot)

    def _is_slot_out_of_service(self, slot: Slot) -> bool:
        """Whether the slot is out of service in a way that uses up the update's parallelism."""
        state, service = self.state, self.state.service
        keeps_serving = any(_keeps_serving(state, task) for task in slot.current)
        if not slot.current or slot.is_canary or keeps_serving:
            return False
        if (
            service.update_status.state in IN_PROGRESS
            and task_failing_update(service, slot.tasks, state.now) is not None
        ):
            return False  # the update's settings tolerate this failure, or it would have ended
        if slot.newest.opens_slot and is_unplaceable(slot.newest) and _has_spec_of_running_update(state, slot.newest):
            return False  # the update has added this replica, which may need the room of an old task
        is_kept_off = is_unplaceable(slot.newest) and not _node_id_where_slot_last_ran(slot)
        if not slot.newest.slot and (is_kept_off or state.node_condition(slot.newest) is not NodeCondition.OK):
            # A global service misses a node only if that node is lost with data, which a quorum may need.
            is_lost = state.node_condition(slot.newest) is NodeCondition.LOST and bool(
                _node_id_where_slot_last_ran(slot)
            )
            if not is_lost or not any(local_volume_names(state.snapshot, state.spec_with_sidecars, with_fresh=False)):
                return False
        return slot.newest.status.state != TASK_STATE_COMPLETE


def _has_spec_of_running_update(state: ServiceState, task: Task) -> bool:
    return state.service.update_status.state == UPDATE_STATE_UPDATING and not state.is_outdated(task)


def _node_id_where_slot_last_ran(slot: Slot) -> str:
    return next((task.node_id for task in reversed(slot.tasks) if has_run(task)), "")


def slots_blocking_stop(
    snapshot: Snapshot, task: Task, now: float, *, in_reboot: bool = False, alone: bool = False
) -> list[BlockingSlot]:
    """The slots that keep a serving task from stopping so that it can leave its node. Empty if it may stop.

    With `alone`, only this task leaves; otherwise all tasks of the node do. `now` is the wall-clock time."""
    service = snapshot.services.get(task.service_id)
    revision = None if service is None else snapshot.revisions.get(service.revision_id)
    if service is None or revision is None or not is_serving(task) or main_service_of(snapshot, service.id) is not None:
        return []
    state = ServiceState(snapshot, service, revision, now)
    return DisruptionBudget(state, empties_node=not alone, reboots_node=in_reboot).blocking_slots(task)


class LastingBlock(NamedTuple):
    """Why planned work on a service is blocked until a user acts, and what the user can do."""

    reason: str
    advice: str


def find_lasting_block(snapshot: Snapshot, service: Service, now: float) -> LastingBlock | None:
    """Why an update, rollback, drain or move of the service is blocked until a user acts, and what the user can do.

    None if nothing is blocked, or if the wait is only for starting tasks. `now` is the wall-clock time."""
    revision, has_quorum = snapshot.revisions.get(service.revision_id), forms_quorum(snapshot, service)
    if revision is None or main_service_of(snapshot, service.id) is not None:
        return None
    state = ServiceState(snapshot, service, revision, now)
    disruptions = DisruptionBudget(state)
    keys = [
        key
        for key, tasks in snapshot.tasks.slots(service.id)
        if len(tasks) > 1 or _is_on_drained_node(snapshot, tasks[0])
    ]
    for slot in state.slots(None if has_quorum else keys):
        if not slot.current or not (what := _describe_waiting_operation(state, slot, has_quorum=has_quorum)):
            continue
        old = (slot.older or slot.current)[-1]
        blocking = disruptions.blocking_slots(old)
        if stuck := next((each.name for each in blocking if each.is_lasting), ""):
            reason = f"{what} does not stop {name_of_task(old)} while {stuck} does not serve"
            if has_quorum:
                return LastingBlock(
                    f"{reason}, because its quorum would have no healthy majority", quorum_repair_advice(state, stuck)
                )
            command = advice_to_set_parallelism(snapshot, service, len(blocking) + 1)
            return LastingBlock(
                reason,
                f"repair {stuck} first. To accept that fewer replicas or none serve, raise the parallelism: {command}",
            )
    return None


def _describe_waiting_operation(state: ServiceState, slot: Slot, *, has_quorum: bool) -> str:
    """Names the operation that is waiting to stop the slot's task, for example `the update`. Empty if there is none."""
    old, new = (slot.older or slot.current)[-1], slot.newest  # global tasks and moving volumes have no successor
    if _is_on_drained_node(state.snapshot, old):
        return f"the drain of {state.snapshot.nodes.name_of(old.node_id)}"
    if new.status.state == new.desired_state == TASK_STATE_READY or waits_for_predecessors_address(new):
        if has_quorum and not state.is_outdated(old):
            return "the move"
        return "the rollback" if state.is_rolling_back else "the update"
    volumes = volumes_with_primary(state.snapshot, state.spec_with_sidecars, old.service_name, old.slot)
    return "the move" if has_quorum and any(volume.home.next_node_id for volume in volumes) else ""


def quorum_repair_advice(state: ServiceState, missing: str) -> str:
    """Advice for a user whose update, drain or move is blocked, because the quorum needs its broken member `missing`.

    The advised command sets the service's quorum label to false, which lifts the majority rule. It also raises the
    update's parallelism if that would still block the work."""
    service = state.service
    own = [each for each in health_of_members(state) if each.member.service.id == service.id]
    count = 1 + sum(not each.is_healthy for each in own)
    parallelism = count if count > (active_update_config(service).parallelism or 1) else None
    in_rollback = is_rollback_running_or_paused(service)
    command = swarmctl(
        "service update --detach --no-resolve-image? --label-add {} --update-parallelism {} --rollback-parallelism {} {}",
        not service.spec.task.container.image_digest,  # a digest would begin another update
        f"{QUORUM_LABEL}=false",
        None if in_rollback else parallelism,
        parallelism if in_rollback else None,
        service.spec.name,
    )
    return (
        f"repair {missing} first. To accept an outage of the quorum, set the service's label {QUORUM_LABEL} to false, "
        f"and restore the label afterwards: {command}"
    )
