"""Reserves resources on the target node of a moving volume for the tasks that will follow it (`volumes.room`).

While a volume is still being copied, its tasks keep running on the old node. During that time, another new task must leave
the reserved resources free only if it can wait, which it can while the task that it replaces still runs. A slot without a
running task may take the resources, and the move is then cancelled. Once the move has stopped the volume's tasks, no other
task may take the resources.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from swarm.specs.networking.ports import port_keys
from swarm.v1.types_pb2 import Task

from orchestrator.core.queries.claims import SlotResourceClaim
from orchestrator.core.queries.node_filters import Refusals
from orchestrator.core.scheduler.node_cache import STEP
from orchestrator.core.store import Snapshot
from orchestrator.core.store.faults import Faults
from orchestrator.core.store.states import holds_node_resources, is_live
from orchestrator.core.volumes.room import IncomingSlot, incoming_slots
from orchestrator.core.volumes.slot_data import tasks_of_slot
from orchestrator.core.volumes.users import VolumeSlotIndex


@dataclass
class MoveReservations:
    """The resources reserved on target nodes for tasks whose volumes are moving, during one step of the scheduler."""

    snapshot: Snapshot
    faults: Faults

    def reservations_to_leave_free(self, tasks: Sequence[Task]) -> Iterator[SlotResourceClaim]:
        """Yields the resources that these tasks must leave free for tasks whose volumes are moving.

        If a task's own volumes have arrived, its reservation is dropped, so that it can use those resources."""
        if not self._arriving_slots:
            return
        own = {task.id for task in tasks}
        self._arriving_slots[:] = (
            each for each in self._arriving_slots if not (each.has_data and each.need.task.id in own)
        )
        can_wait = all(map(self._slot_still_runs, tasks))
        for each in self._arriving_slots:
            if each.has_stopped or can_wait:
                task, ports = each.need.task, list(port_keys(each.need.task.host_ports))
                yield SlotResourceClaim(
                    Task(id=task.id, node_id=each.node_id), each.need.demand.resources, ports, is_whole=True
                )

    def _slot_still_runs(self, successor: Task) -> bool:
        return any(is_live(task) and holds_node_resources(task) for task in tasks_of_slot(self.snapshot, successor))

    @cached_property
    def _arriving_slots(self) -> list[IncomingSlot]:
        with self.faults.guard(STEP):
            return list(
                filter(self._can_target_run_task, incoming_slots(self.snapshot, VolumeSlotIndex(self.snapshot)))
            )
        return []

    def _can_target_run_task(self, arrival: IncomingSlot) -> bool:
        """Whether the target node can take the arriving task.

        The old task's constraints are ignored, because its successor may have others."""
        node, demand = self.snapshot.nodes.get(arrival.node_id), replace(arrival.need.demand, constraints=())
        return node is not None and not demand.why_node_is_unsuitable(node, Refusals(), has_data=True)
