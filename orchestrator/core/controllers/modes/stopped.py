"""Stopped services have no tasks until a user starts them again. This mode replaces the one in their spec.

"Stopped" is a field of the service, not of its spec. Otherwise an update that sends a whole spec would start the service by
accident. It is not "0 replicas" either: the number of replicas is kept, and global services can be stopped too.

A restore from a backup stops services only until a deadline, which its client keeps postponing. If the client is gone, the
deadline passes, and the leader starts them again.
"""

from collections.abc import Sequence

from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import Service

from orchestrator.core.controllers.modes.mode import Mode, SlotArrangement
from orchestrator.core.controllers.service_view import ServiceView, Slot, stop_task
from orchestrator.core.store import Change, Snapshot, Update, copy_of


class Stopped(Mode):
    name = "stopped"

    def desired_task_count(self, snapshot: Snapshot, service: Service) -> int:
        return 0

    def arrange_slots(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        return SlotArrangement(
            [stop_task(task) for slot in slots for task in slot.current], [], restore_stop_expires_at(view.service)
        )


def shorten_grace_for_restore(view: ServiceView, slots: Sequence[Slot]) -> list[Change]:
    """Shortens the grace period of the tasks that stop because their stack is being restored from a backup.

    The restore overwrites whatever they still write, so a long wait for them would only extend the downtime."""
    if not view.service.restore_stop.stack:
        return []
    tasks = [copy_of(task) for slot in slots for task in slot.leaving if not task.has_short_grace]
    for task in tasks:
        task.has_short_grace = True
    return list(map(Update, tasks))


def restore_stop_expires_at(service: Service) -> float | None:
    """The wall-clock time at which the leader starts a service again, if a restore from a backup has stopped it.

    The restore's client keeps postponing this time while it works. None if no restore has set such a time."""
    return seconds_of(service.restore_stop.until) or None


def with_stopped(service: Service, stopped: bool) -> Service:
    """A copy of the service that is stopped or started, as `stopped` says. The deadline of a restore is cleared."""
    changed = copy_of(service)
    changed.ClearField("restore_stop")
    if service.stopped != stopped:
        changed.stopped = stopped
        changed.waiting = not stopped and bool(service.spec.depends_on)
    return changed
