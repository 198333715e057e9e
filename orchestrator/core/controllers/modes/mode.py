"""The interface of service modes. Controllers, API and metrics use it instead of `spec.mode` where they can."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from typing import ClassVar, NamedTuple

from swarm.v1.types_pb2 import (
    RESTART_CONDITION_NONE,
    RESTART_CONDITION_ON_FAILURE,
    TASK_CAUSE_OPENING_PORTS,
    TASK_STATE_COMPLETE,
    Service,
    Task,
)

from orchestrator.core.controllers.service_view import NodeCondition, ServiceState, ServiceView, Slot
from orchestrator.core.store import Change, Snapshot
from orchestrator.core.store.states import is_healthy, is_wanted


class SlotArrangement(NamedTuple):
    """The changes that give a service the right slots, and the slots that it keeps."""

    changes: list[Change]  # create tasks for new slots and stop the tasks of surplus slots
    stay: list[Slot]  # the slots to keep; their tasks are restarted and updated
    wake_at: float | None = None  # when to look again


class Mode(ABC):
    """Decides how many tasks a service has, and which slots. Modes have no state of their own."""

    name: ClassVar[str]  # the field of ServiceMode
    follows_nodes: ClassVar[bool] = False  # whether the slots depend on the nodes
    updates_slots: ClassVar[bool] = True  # whether a change of the task spec replaces the tasks in their slots
    skips_idle_slots: ClassVar[bool] = True  # whether `arrange_slots` can do without the slots in `ServiceView.idle`
    may_move: ClassVar[bool] = False  # whether rebalancing may move tasks to other nodes

    @abstractmethod
    def desired_task_count(self, snapshot: Snapshot, service: Service) -> int:
        """How many tasks the service should have now."""

    @abstractmethod
    def arrange_slots(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        """Adds or removes slots to reach the desired number.

        `slots` may be a subset: the service's slots that this round of the control loop has to check."""

    def arrange_slots_while_waiting(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        """Called instead of `arrange_slots` while the service waits for a dependency.

        By default, no slot is added or removed. Existing tasks keep running, and a job starts no task."""
        return SlotArrangement([], list(slots) if self.updates_slots else [])

    def has_reached_goal(self, task: Task) -> bool:
        """Whether a task has reached its goal: healthy, or for a job, complete. The service has converged when all have."""
        return is_healthy(task) and task.status.cause != TASK_CAUSE_OPENING_PORTS

    def completed_task_count(self, snapshot: Snapshot, service: Service) -> int:
        """How many slots have a task that completed and will not be restarted. For a job, only in its last run."""
        if service.spec.task.restart.condition not in (RESTART_CONDITION_NONE, RESTART_CONDITION_ON_FAILURE):
            return 0
        if not snapshot.tasks.has_completed_task(service.id):
            return 0
        newest = (tasks[-1] for _, tasks in snapshot.tasks.slots(service.id))
        return sum(is_wanted(task) and task.status.state == TASK_STATE_COMPLETE for task in newest)

    def awaited_slots(self, state: ServiceState, slots: Sequence[Slot]) -> Sequence[Slot] | None:
        """The slots whose tasks must be healthy or complete before a change of the service has converged.

        Omits slots on lost nodes. None if the change affects only future runs of a scheduled job."""
        own = (slot for slot in slots if slot.current and slot.is_canary == state.is_canary)
        return [slot for slot in own if state.node_condition(slot.newest) is not NodeCondition.LOST]


class UnknownMode(Mode):
    """A mode that only newer versions know. The service keeps its slots until this manager is upgraded."""

    name = ""

    def desired_task_count(self, snapshot: Snapshot, service: Service) -> int:
        return sum(any(map(is_wanted, tasks)) for _, tasks in snapshot.tasks.slots(service.id))

    def arrange_slots(self, view: ServiceView, slots: Sequence[Slot]) -> SlotArrangement:
        return SlotArrangement([], [slot for slot in slots if slot.current])
