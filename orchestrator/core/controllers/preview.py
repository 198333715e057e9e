"""Shows how a change of a service would affect its tasks. Runs the controllers and discards their changes."""

from typing import NamedTuple

from swarm.v1.types_pb2 import Task

from orchestrator.core.controllers.canaries import reconcile_canary
from orchestrator.core.controllers.losses import ReplacementBudget
from orchestrator.core.controllers.modes import mode_of
from orchestrator.core.controllers.service_view import ServiceView
from orchestrator.core.store import Create, SetDesiredState, Snapshot


class ChangePreview(NamedTuple):
    """The tasks that a change of a service would replace and remove, and how many it would add."""

    replaced: list[Task]
    removed: list[Task]
    added: int


def preview_service_change(snapshot: Snapshot, service_id: str, now: float) -> ChangePreview:
    """Which tasks a change of the service would replace, remove and add.

    `snapshot` already contains the change. `now` is the wall-clock time."""
    service = snapshot.services[service_id]
    revision = snapshot.revisions[service.revision_id]
    view = ServiceView(snapshot, service, revision, now, str, ReplacementBudget())
    slots, mode = view.slots(), mode_of(service)
    changes, stay, _ = mode.arrange_slots(view, slots)
    if not service.stopped:
        changes += reconcile_canary(view, slots, ()).changes
    stopped = {change.task_id for change in changes if isinstance(change, SetDesiredState)}
    created = [each.object for each in changes if isinstance(each, Create) and isinstance(each.object, Task)]
    added = len(created)
    if service.spec.ordered:  # a round takes only the first step
        kept = {slot.key for slot in stay}
        stopped |= {slot.newest.id for slot in slots if slot.current and not slot.is_canary and slot.key not in kept}
        added = sum(task.canary for task in created) + mode.desired_task_count(snapshot, service) - len(stay)
    return ChangePreview(
        replaced=[slot.newest for slot in stay if mode.updates_slots and view.is_outdated(slot.newest)],
        removed=[slot.newest for slot in slots if slot.current and slot.newest.id in stopped],
        added=added,
    )
