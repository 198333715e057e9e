"""Replicated services have as many slots as their spec says, or as autoscaling has chosen.

New slots get the lowest free numbers, and skip a number whose old task is still stopping. But a service with data waits until
that task has stopped, because a task with another number would not find the slot's data.

Scaling down first stops tasks that are not healthy, then tasks in the zones and on the nodes with the most tasks of the service
(`scheduler.spread`), then the highest slot numbers. A service with local data always stops the highest slots, because the
lowest have its oldest data.

An *ordered* service changes one slot at a time. It adds a slot only when all lower ones are ready. It scales down from the
highest slot, and each must have stopped before the next one does.
"""

from collections.abc import Iterator, Sequence
from itertools import count, filterfalse, islice

from swarm.specs.scheduling.declarations import is_singleton
from swarm.specs.scheduling.modes import current_replicas, is_autoscaled
from swarm.specs.storage.writers import keeps_data
from swarm.v1.types_pb2 import Service

from orchestrator.core.controllers.modes.mode import Mode, SlotArrangement
from orchestrator.core.controllers.service_view import ServiceView, Slot, stop_task
from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.scheduler.spread import TaskSpread
from orchestrator.core.store import Change, Snapshot
from orchestrator.core.store.states import is_ended, is_healthy
from orchestrator.core.volumes.anonymous import may_pass_on_anonymous_data
from orchestrator.core.volumes.directories import directories_pinning_service
from orchestrator.core.volumes.slots import local_volume_names


class Replicated(Mode):
    name = "replicated"
    may_move = True

    def desired_task_count(self, snapshot: Snapshot, service: Service) -> int:
        return current_replicas(main_service_of(snapshot, service.id) or service)

    def arrange_slots_while_waiting(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        """Keeps the slots while the service waits for a dependency.

        Autoscaling may still drop replicas, because the dependency may need the resources that they reserve."""
        if is_autoscaled(view.service.spec) and len(slots) + len(view.idle) > current_replicas(view.service):
            return self.arrange_slots(view, slots)
        return super().arrange_slots_while_waiting(view, slots)

    def arrange_slots(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        claimed = [slot for slot in slots if slot.current and not slot.is_canary]
        surplus = len(claimed) + len(view.idle) - self.desired_task_count(view.snapshot, view.service)
        if surplus > 0:
            return _scale_down(view, slots, claimed, surplus)
        return _scale_up(view, slots, claimed, -surplus)


def _scale_down(view: ServiceView, slots: Sequence[Slot], claimed: list[Slot], surplus: int) -> SlotArrangement:
    """Stops the tasks of `surplus` slots. An ordered service stops one slot at a time."""
    victims = scale_down_order(view, [*claimed, *view.slots(view.idle)])
    if view.service.spec.ordered or _do_slots_have_local_data(view):
        victims.sort(key=lambda slot: -slot.current[0].slot)
    victims = victims[:surplus]
    keys = {slot.key for slot in victims}
    if view.service.spec.ordered:
        is_stopping = any(slot.leaving and not slot.current for slot in slots)
        victims = [] if is_stopping else victims[:1]
    changes = [stop_task(task) for slot in victims for task in slot.current]
    return SlotArrangement(changes, [slot for slot in claimed if slot.key not in keys])


def _do_slots_have_local_data(view: ServiceView) -> bool:
    return (
        view.has_anonymous_data
        or any(local_volume_names(view.snapshot, view.spec_with_sidecars, with_fresh=False))
        or bool(directories_pinning_service(view.snapshot, view.service))
    )


def _scale_up(view: ServiceView, slots: Sequence[Slot], claimed: list[Slot], lacking: int) -> SlotArrangement:
    """Creates tasks for `lacking` more slots, with the lowest free numbers.

    A number whose old task is still stopping is either skipped, or gets its new task in a later round."""
    stopping, busy = {slot.key for slot in slots if slot.leaving}, {slot.key for slot in slots if slot.current}
    if not _waits_to_reuse_slot_numbers(view):
        busy |= {slot.key for slot in slots if slot.leaving and not _may_stopping_task_leave_data(view, slot)}
    awake = filterfalse(view.idle.__contains__, count(view.first_awake_slot))
    missing = islice(filterfalse(busy.__contains__, awake), lacking)
    due = _next_slot_if_lower_ones_are_healthy(missing, claimed) if view.service.spec.ordered else missing
    numbers = islice(filterfalse(stopping.__contains__, due), view.room)  # the next round creates the rest
    created: list[Change] = [view.new_task(number, opens_slot=True) for number in numbers]
    return SlotArrangement(created, claimed)


def _waits_to_reuse_slot_numbers(view: ServiceView) -> bool:
    """Whether a new task waits for a slot whose task is stopping, instead of taking a higher number."""
    runs_once = view.never_overlaps_tasks or any(is_singleton(each.spec) for each in view.sidecars)
    return view.service.spec.ordered or runs_once or keeps_data(view.spec_with_sidecars)


def _may_stopping_task_leave_data(view: ServiceView, slot: Slot) -> bool:
    return any(
        task.status.changed_directories or may_pass_on_anonymous_data(view.snapshot, task) for task in slot.leaving
    )


def _next_slot_if_lower_ones_are_healthy(missing: Iterator[int], claimed: Sequence[Slot]) -> Iterator[int]:
    for number in islice(missing, 1):
        if all(is_healthy(slot.newest) for slot in claimed if slot.newest.slot < number):
            yield number


def scale_down_order(view: ServiceView, claimed: Sequence[Slot]) -> list[Slot]:
    """The slots in the order in which scaling down stops them."""

    def most_crowded_first(slots: Sequence[Slot]) -> list[Slot]:
        spread = TaskSpread(
            view.snapshot, view.spec_with_sidecars.placement.spread, (slot.current[0].node_id for slot in slots)
        )
        return [slots[index] for index in spread.task_indexes_in_removal_order()]

    running: list[Slot] = []
    others: list[Slot] = []
    for slot in sorted(claimed, key=lambda slot: slot.key):
        (running if _has_healthy_task(slot) else others).append(slot)
    if others:
        others = sorted(filterfalse(_has_healthy_task, most_crowded_first(running + others)), key=_furthest_task_state)
    return others + most_crowded_first(running)


def _has_healthy_task(slot: Slot) -> bool:
    return any(is_healthy(task) for task in slot.current)


def _furthest_task_state(slot: Slot) -> int:
    return max(0 if is_ended(task) else int(task.status.state) for task in slot.current)
