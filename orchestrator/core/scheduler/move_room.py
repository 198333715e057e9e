"""Keeps the room that moving volumes need on their targets from other tasks (`volumes.room`).

While a volume is still sent, its tasks run. Its room is then closed only to slots that run too, such as the others of a drained
node. A slot without a task may take it, and the move is given up. Once the move stops its tasks, the room is closed to all.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from swarm.specs.networking.ports import port_keys
from swarm.v1.types_pb2 import Task

from orchestrator.core.queries.claims import Claim
from orchestrator.core.queries.node_filters import Refusals
from orchestrator.core.scheduler.node_cache import STEP
from orchestrator.core.store import Snapshot
from orchestrator.core.store.faults import Faults
from orchestrator.core.store.states import holds_place, is_live
from orchestrator.core.volumes.room import Arrival, arrivals
from orchestrator.core.volumes.slot_data import tasks_of_slot
from orchestrator.core.volumes.users import Users


@dataclass
class MoveRoom:
    """The room of the slots that follow their volumes, during one step of the scheduler."""

    snapshot: Snapshot
    faults: Faults

    def claims_against(self, tasks: Sequence[Task]) -> Iterator[Claim]:
        """The room that these tasks must leave free. If they have arrived themselves, their room is theirs from now on."""
        if not self._arrivals:
            return
        own = {task.id for task in tasks}
        self._arrivals[:] = (each for each in self._arrivals if not (each.has_data and each.need.task.id in own))
        can_wait = all(map(self._still_runs, tasks))
        for each in self._arrivals:
            if each.has_stopped or can_wait:
                task, ports = each.need.task, list(port_keys(each.need.task.host_ports))
                yield Claim(Task(id=task.id, node_id=each.node_id), each.need.demand.resources, ports, is_whole=True)

    def _still_runs(self, successor: Task) -> bool:
        return any(is_live(task) and holds_place(task) for task in tasks_of_slot(self.snapshot, successor))

    @cached_property
    def _arrivals(self) -> list[Arrival]:
        with self.faults.guard(STEP):
            return list(filter(self._may_run, arrivals(self.snapshot, Users(self.snapshot))))
        return []

    def _may_run(self, arrival: Arrival) -> bool:
        """Whether the target is available. The old task's constraints say nothing, because its successor may have others."""
        node, demand = self.snapshot.nodes.get(arrival.node_id), replace(arrival.need.demand, constraints=())
        return node is not None and not demand.static_refusal(node, Refusals(), has_data=True)
