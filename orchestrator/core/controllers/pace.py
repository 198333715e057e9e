"""Limits how many tasks of a service are replaced at the same time.

A *prepared* task waits in the state READY until the old task of its slot has stopped. During that handover, the slot
has no serving task. Many tasks may reach READY at the same moment, for example when a registry is back or a node has room
again. `HandoverLimiter` keeps their slots from stopping the old tasks all at once.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property

from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import TASK_STATE_READY, UPDATE_STATE_UPDATING, Service, Task

from orchestrator.core.controllers.disruption import DisruptionBudget, serves_on_live_node
from orchestrator.core.controllers.service_view import NodeCondition, ServiceView, Slot
from orchestrator.core.queries.update_status import is_paused
from orchestrator.core.services.crashes import find_crash_loop
from orchestrator.core.services.update_defaults import (
    active_update_config,
    effective_parallelism,
    seconds_before_replacing,
)
from orchestrator.core.store import earliest
from orchestrator.core.store.states import is_ended, is_healthy, waits_for_predecessors_address

VERDICT_TIMEOUT = 10.0  # seconds after the monitor period for which an update waits for the check of the 5xx rate


def is_error_rate_measurable(service: Service, task: Task) -> bool:
    """Whether the task's 5xx rate can be checked: proxies see its responses, directly or through another service."""
    return bool(service.spec.routes or task.expected.front_id)


def awaits_error_rate_check(service: Service, task: Task) -> bool:
    """Whether this is a new task of an update whose 5xx rate has yet to be checked."""
    status = service.update_status
    if not is_error_rate_measurable(service, task) or status.state != UPDATE_STATE_UPDATING or task.HasField("verdict"):
        return False
    return task.revision_id == service.revision_id and seconds_of(task.meta.created_at) >= seconds_of(status.started_at)


def monitor_period_ends_at(service: Service, task: Task) -> float:
    """The wall-clock time at which a running task's monitor period ends.

    That is `VERDICT_TIMEOUT` later while the task's 5xx rate has yet to be checked."""
    end = seconds_of(task.status.recorded_at) + seconds_before_replacing(service)
    return end + VERDICT_TIMEOUT if awaits_error_rate_check(service, task) else end


@dataclass
class HandoverLimiter:
    """Decides in each round which slots may stop their old task, so that a new task in the state READY can start."""

    state: ServiceView
    slots: Sequence[Slot]
    next_at: float | None = None  # when a delay expires and lets the next slot proceed
    _between: int | None = None  # slots whose old task has stopped and whose new one does not serve yet
    _settling: list[float] = field(default_factory=list)  # when the delay after each earlier replacement ends

    @cached_property
    def disruption_budget(self) -> DisruptionBudget:
        return DisruptionBudget(self.state, self.state.keys, self.state.idle)

    def try_reserve_handover(self, old: Task, new: Task) -> bool:
        """Returns whether `old` may stop now, so that `new` can start. If so, later calls treat the slot as in handover.

        If `new` has a new spec, the update's parallelism limits the number of handovers at the same time. If it has the
        same spec, for example after a drain, one of several slots has to keep serving. If a later update has superseded
        `new`, the old task serves until that update replaces `new` or is paused."""
        is_dirty = self.state.is_outdated
        is_superseded = is_dirty(new) and (old.revision_id, old.sidecars) != (new.revision_id, new.sidecars)
        if is_superseded and not is_paused(self.state.service):
            return False
        if self._between is None:
            self._between = sum(map(self._is_in_handover, self.slots))
            self._settling = [at for slot in self.slots if (at := self._update_delay_ends_at(slot)) > self.state.now]
        config, slots = active_update_config(self.state.service), len(self.slots) + len(self.state.idle)
        if is_superseded or (is_dirty(old) and not is_dirty(new)):
            if self.state.crash_watch_ends_at and serves_on_live_node(self.state, old):
                self.next_at = self.state.crash_watch_ends_at
                return False
            busy, most = self._between + len(self._settling), effective_parallelism(config, slots)
        else:
            busy, most = self._between, max(1, slots - 1)
        if serves_on_live_node(self.state, old) and (busy >= most or not self.disruption_budget.try_reserve_stop(old)):
            self.next_at = earliest(self._settling)
            return False
        self._between += 1
        return True

    def may_delay_other_slots(self, slot: Slot) -> bool:
        """Whether other slots may have to wait for this one.

        They may while it is in handover, and afterwards until the update's delay has passed."""
        return self._is_in_handover(slot) or (len(slot.tasks) > 1 and self._update_delay_ends_at(slot) > self.state.now)

    def _is_in_handover(self, slot: Slot) -> bool:
        newest = slot.newest
        may_start = (
            newest.status.state >= TASK_STATE_READY
            or waits_for_predecessors_address(newest)
            or newest.stop_first_reason
        )
        if slot.older or is_ended(newest) or not may_start or is_healthy(newest):
            return False
        own = [task for task in slot.tasks if task.revision_id == newest.revision_id]
        is_looping = find_crash_loop(self.state.service, own, self.state.now) is not None
        return not is_looping and self.state.node_condition(newest) is NodeCondition.OK

    def _update_delay_ends_at(self, slot: Slot) -> float:
        newest = slot.newest
        replaced = any(task.revision_id != newest.revision_id for task in slot.tasks)
        if slot.older or not replaced or not is_healthy(newest):
            return 0.0
        return seconds_of(newest.status.recorded_at) + seconds_of(active_update_config(self.state.service).delay)
