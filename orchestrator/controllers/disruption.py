"""The rule for stopping a serving task on purpose, in an update, a drain, a rebalancing move or a reboot.

Each slot that does not serve counts against the update's parallelism, whatever the reason. So nothing completes an outage
that a lost host has begun. A task that does not serve may always stop, so that a fix still goes out.

A rollback needs only that another slot keeps serving. No change waits for vacant slots, so it ends while a host is down.

The slots of one drained node do not hold each other, or a node with two replicas could never be emptied. A host that shuts
down waits only briefly, and only for tasks that are starting. So `node reboot` asks before it begins.

Swarms without the defaults of level 8 have only the limits of `pace`, except in `node reboot`.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from swarm.feature_levels import RELEASE_RULES, STOP_RULE, has_defaults
from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, TASK_STATE_COMPLETE, TASK_STATE_READY, Service, Task

from orchestrator.controllers.service_view import NodeCondition, ServiceState, Slot
from orchestrator.queries.lookup import name_of_task
from orchestrator.queries.pods import main_of
from orchestrator.queries.update_status import IN_PROGRESS
from orchestrator.scheduler.volumes.primaries import local_volumes
from orchestrator.services.update_defaults import config_of, to_set_parallelism
from orchestrator.services.verdicts import failed_task
from orchestrator.store import Snapshot
from orchestrator.store.states import (
    has_run,
    is_ended,
    is_healthy,
    is_serving,
    is_unplaceable,
    is_unready,
    is_wanted,
    needs_old_address,
)
from orchestrator.store.task_table import SlotKey, slot_key


def serves(state: ServiceState, task: Task) -> bool:
    return is_healthy(task) and state.node_condition(task) not in (NodeCondition.LOST, NodeCondition.GONE)


def is_vacant(state: ServiceState, slot: Slot, *, in_rollback: bool) -> bool:
    """Whether a change ends without this slot, which does not serve and fits no node. In an update, its host must be lost."""
    if (
        not is_unplaceable(slot.newest)
        or state.is_dirty(slot.newest)
        or any(serves(state, task) for task in slot.current)
    ):
        return False
    last = next(filter(has_run, reversed(slot.tasks)), None)
    is_lost = last is not None and state.node_condition(last) in (NodeCondition.LOST, NodeCondition.GONE)
    return in_rollback or (is_lost and has_defaults(state.snapshot.cluster, RELEASE_RULES))


def _stays_down(state: ServiceState, task: Task) -> bool:
    return is_stuck(task) or (not task.slot and state.node_condition(task) is NodeCondition.LOST)


def _must_stop(state: ServiceState, task: Task) -> bool:
    """Whether a serving task is about to stop, whatever this rule says."""
    return state.is_shutting_down(task) or state.node_condition(task) is NodeCondition.DATA_MOVING


def _keeps_serving(state: ServiceState, task: Task) -> bool:
    return serves(state, task) and not _must_stop(state, task)


def _is_drained(snapshot: Snapshot, task: Task) -> bool:
    node = snapshot.nodes.get(task.node_id)
    return node is not None and node.spec.availability == AVAILABILITY_DRAIN


class Gap(NamedTuple):
    """A slot that does not serve, or is about to stop."""

    task: Task  # its newest
    node_id: str  # where it ran last
    is_starting: bool = True


@dataclass
class Disruptions:
    """For one round of one service. `keys` and `idle` are those of `ServiceView`."""

    state: ServiceState
    keys: Collection[SlotKey] | None = None
    idle: Collection[SlotKey] = ()
    empties_node: bool = False  # the caller will stop all tasks of the node, and has chosen to follow the rule

    def take(self, task: Task) -> bool:
        """Whether the task may stop now. If so, its slot counts from now on."""
        if self.holding(task):
            return False
        if self._protects(task):
            self._gaps.append(Gap(task, task.node_id))
        return True

    def holding(self, task: Task) -> list[Task]:
        """The newest tasks of the slots that keep `task` from stopping. Empty if it may stop."""
        if not self._protects(task):
            return []
        gaps, shuts_down = self._gaps, self.state.is_shutting_down(task)
        if shuts_down or self.empties_node or _is_drained(self.state.snapshot, task):
            gaps = [gap for gap in gaps if gap.node_id != task.node_id]
        found = [gap.task for gap in gaps if gap.is_starting or not shuts_down]
        if len(found) < (config_of(self.state.service).parallelism or 1):
            return []
        is_rolled_back = self.state.is_rolling_back and self.state.is_dirty(task)
        return [] if is_rolled_back and self._has_spare(task) else found

    def _has_spare(self, task: Task) -> bool:
        """Whether a task of another slot keeps serving."""
        stopping = {slot_key(each) for each in (task, *(gap.task for gap in self._gaps))}
        others = (each for each in self.state.snapshot.tasks.of_service(task.service_id) if is_wanted(each))
        return any(
            slot_key(each) not in stopping and not each.canary and _keeps_serving(self.state, each) for each in others
        )

    def _protects(self, task: Task) -> bool:
        state, service = self.state, self.state.service
        is_on = self.empties_node or has_defaults(state.snapshot.cluster, STOP_RULE)
        if not is_on or is_job(service.spec) or config_of(service).all_at_once:
            return False
        is_moving = state.node_condition(task) is NodeCondition.DATA_MOVING
        return serves(state, task) and not (task.canary or task.verdict.failure or is_moving)

    @cached_property
    def _gaps(self) -> list[Gap]:
        slots = self.state.slots(self.keys)
        # An idle slot has one task, on a node that is up. So the store's count shows whether all of them serve.
        healthy = sum(is_healthy(task) for slot in slots for task in slot.current)
        if self.state.snapshot.tasks.running(self.state.service.id)[1] < healthy + len(self.idle):
            slots += self.state.slots(self.idle)
        return [Gap(slot.newest, _last_node(slot), self._is_starting(slot)) for slot in slots if self._is_missed(slot)]

    def _is_starting(self, slot: Slot) -> bool:
        return not _stays_down(self.state, slot.newest) and not any(serves(self.state, task) for task in slot.current)

    def _is_missed(self, slot: Slot) -> bool:
        state, service = self.state, self.state.service
        keeps_serving = any(_keeps_serving(state, task) for task in slot.current)
        if not slot.current or slot.is_canary or keeps_serving:
            return False
        if service.update_status.state in IN_PROGRESS and failed_task(service, slot.tasks, state.now) is not None:
            return False  # the update's settings tolerate this failure, or it would have ended
        is_kept_off = is_unplaceable(slot.newest) and not _last_node(slot)
        if not slot.newest.slot and (is_kept_off or state.node_condition(slot.newest) is not NodeCondition.OK):
            # A global service misses a node only if that node is lost with data, which a quorum may need.
            is_lost = state.node_condition(slot.newest) is NodeCondition.LOST and bool(_last_node(slot))
            if not is_lost or not any(local_volumes(state.snapshot, state.whole_spec, with_fresh=False)):
                return False
        return slot.newest.status.state != TASK_STATE_COMPLETE


def _last_node(slot: Slot) -> str:
    return next((task.node_id for task in reversed(slot.tasks) if has_run(task)), "")


def holding_on(snapshot: Snapshot, task: Task, now: float) -> list[Task]:
    """What keeps a task from stopping together with the others of its node. `now` is the wall-clock time."""
    service = snapshot.services.get(task.service_id)
    revision = None if service is None else snapshot.revisions.get(service.revision_id)
    if service is None or revision is None or not is_serving(task) or main_of(snapshot, service.id) is not None:
        return []
    return Disruptions(ServiceState(snapshot, service, revision, now), empties_node=True).holding(task)


class Hold(NamedTuple):
    reason: str
    advice: str


def lasting_hold(snapshot: Snapshot, service: Service, now: float) -> Hold | None:
    """Why an update, a rollback or a drain waits, unless only for tasks that are starting. `now` is the wall-clock time."""
    revision = snapshot.revisions.get(service.revision_id)
    if revision is None or not has_defaults(snapshot.cluster, STOP_RULE) or main_of(snapshot, service.id) is not None:
        return None
    state = ServiceState(snapshot, service, revision, now)
    disruptions = Disruptions(state)
    change = "rollback" if state.is_rolling_back else "update"
    keys = [key for key, tasks in snapshot.tasks.slots(service.id) if len(tasks) > 1 or _is_drained(snapshot, tasks[0])]
    for slot in state.slots(keys):
        if not slot.current:
            continue
        old, new = (slot.older or slot.current)[-1], slot.newest  # global tasks and moving volumes have no successor
        is_drain = _is_drained(snapshot, old)
        is_due = is_drain or new.status.state == new.desired_state == TASK_STATE_READY or needs_old_address(new)
        holding = disruptions.holding(old) if is_due else []
        if stuck := next((task for task in holding if _stays_down(state, task)), None):
            what = f"the drain of {snapshot.nodes.name_of(old.node_id)}" if is_drain else f"the {change}"
            command = to_set_parallelism(snapshot, service, len(holding) + 1)
            return Hold(
                f"{what} does not stop {name_of_task(old)} while {name_of_task(stuck)} does not serve",
                f"repair {name_of_task(stuck)} first. To accept the downtime: {command}",
            )
    return None


def is_stuck(task: Task) -> bool:
    """Whether a task that does not serve has a problem, and is not just starting."""
    return is_unplaceable(task) or is_unready(task) or is_ended(task) or task.consecutive_failures > 0
