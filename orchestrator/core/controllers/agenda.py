"""Tracks which slots of a service the next round of the control loop must reconcile, so that it can skip the others.

A slot is *idle* if no controller has anything to do or to wait for there. Rounds only count the idle slots. A slot wakes
when one of its tasks or their nodes changes, or when a rolling update reaches it. All other slots whose tasks should run or
are stopping are *open*, and each round of the service reconciles them.

If the service itself changes, it gets a new agenda, whose first round looks at all slots. The simulations check that every
round decides the same as one with a new agenda.
"""

from bisect import bisect_left, insort
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from orchestrator.core.controllers.pace import HandoverLimiter
from orchestrator.core.controllers.service_view import ServiceView, Slot
from orchestrator.core.controllers.slots import needs_no_action
from orchestrator.core.controllers.updates import is_slot_tracked_by_update
from orchestrator.core.queries.update_status import is_paused
from orchestrator.core.services.update_defaults import max_slots_updating_at_once
from orchestrator.core.store import Snapshot
from orchestrator.core.store.collector import acyclic
from orchestrator.core.store.states import is_healthy
from orchestrator.core.store.task_table import SlotKey


@acyclic
@dataclass
class Agenda:
    """Tracks which slots of one service the control loop must look at, and which are idle and can be skipped."""

    idle: set[SlotKey] = field(default_factory=set)
    _open: set[SlotKey] = field(default_factory=set)
    _outdated: list[Any] = field(default_factory=list)  # the sorted keys of the idle slots that have an old spec
    _first_awake: int = 1  # all slots with lower numbers are idle
    _any_wanted: bool | None = None  # in the last round; None before the first

    def wake_slot(self, key: SlotKey) -> None:
        """Makes the next round reconcile this slot."""
        self._open.add(key)
        if key in self.idle:
            self.idle.remove(key)
            if isinstance(key, int):
                self._first_awake = min(self._first_awake, key)
            position = bisect_left(self._outdated, key)
            if self._outdated[position : position + 1] == [key]:
                del self._outdated[position]

    def first_awake_slot(self) -> int:
        """The lowest slot number that is not idle. The search for a free slot number begins there."""
        while self._first_awake in self.idle:
            self._first_awake += 1
        return self._first_awake

    def estimate_slot_count(self, snapshot: Snapshot, service_id: str) -> int:
        """Estimates how many slots the next round will reconcile."""
        if self._any_wanted != snapshot.tasks.has_wanted_task(service_id):
            return snapshot.tasks.count_of_service(service_id)
        return len(self._open)

    def begin_round(self, snapshot: Snapshot, service_id: str) -> set[SlotKey] | None:
        """Begins a round of the control loop. Returns the keys of the slots to reconcile, or None for all slots."""
        before, self._any_wanted = self._any_wanted, snapshot.tasks.has_wanted_task(service_id)
        if before != self._any_wanted:  # the reaper keeps other tasks of a service that wants none
            self.idle, self._open, self._outdated, self._first_awake = set(), set(), [], 1
            return None
        if self._outdated and not is_paused(service := snapshot.services[service_id]):
            for key in reversed(
                self._outdated[: max_slots_updating_at_once(service, len(self.idle) + len(self._open))]
            ):
                self.wake_slot(key)
        keys, self._open = self._open, set()
        return keys

    def reopen_slots(self, slots: Iterable[Slot]) -> None:
        """Makes the next round reconcile these slots. Call it instead of `finish_round` if this round left them undone."""
        self._open.update(slot.key for slot in slots)

    def finish_round(self, view: ServiceView, slots: Iterable[Slot], limiter: HandoverLimiter) -> None:
        """Finishes a round that reconciled `slots`. Those that need no more work become idle, and later rounds skip them.

        The next round reconciles the others again. Only the slots in `limiter.slots` can become idle, so a slot that the
        service is removing never does."""
        for slot in limiter.slots:
            if (
                not needs_no_action(view, slot)
                or slot.leaving
                or limiter.may_delay_other_slots(slot)
                or is_slot_tracked_by_update(view, slot)
            ):
                continue
            if view.is_outdated(slot.newest):
                if not is_healthy(slot.newest):
                    continue  # an update takes these first
                insort(self._outdated, slot.key)
            self.idle.add(slot.key)
        self._open.update(slot.key for slot in slots if (slot.current or slot.leaving) and slot.key not in self.idle)
