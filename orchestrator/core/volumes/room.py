"""Says whether a node has the resources, ports and devices for the tasks that would move there.

A task that moves with its volumes stops before its successor gets a node. Meanwhile the scheduler counts no task on the
target node, and several moves could rely on the same free resources. `incoming_slots` lists these tasks.
`scheduler.move_room` reserves their resources, so that other tasks do not take them.
"""

from collections.abc import Iterable, Iterator, Sequence
from copy import copy
from dataclasses import replace
from functools import cached_property
from typing import NamedTuple

from swarm.v1.types_pb2 import Node, Task, VolumeHome

from orchestrator.core.queries.claims import last_placed_task
from orchestrator.core.queries.node_filters import (
    NodeRequirements,
    Refusals,
    all_node_requirements,
    explain_unsuitable_node,
)
from orchestrator.core.queries.pods import revision_with_listed_sidecars
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.queries.tallies import NodeTally, tally_node
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import holds_node_resources, is_live, is_wanted
from orchestrator.core.volumes.primary_nodes import volumes_with_primary
from orchestrator.core.volumes.slot_data import placeholder_task, tasks_of_slot
from orchestrator.core.volumes.users import Owner, VolumeSlot, VolumeSlotIndex


class SlotRequirements(NamedTuple):
    """The resources and placement that the next task of a slot needs, together with its sidecars."""

    task: Task  # the slot's newest
    demand: NodeRequirements

    @property
    def owner(self) -> Owner:
        """The id of the service, and the number of the slot."""
        return self.task.service_id, self.task.slot


class IncomingSlot(NamedTuple):
    """A slot that follows its volumes to a node."""

    node_id: str
    need: SlotRequirements
    has_stopped: bool  # its task no longer runs on the old node, or is stopping
    has_data: bool = False  # the volumes are there, so the scheduler can place its task


def requirements_of_tasks(snapshot: Snapshot, tasks: Iterable[Task]) -> list[SlotRequirements]:
    pods = ((task, revision_with_listed_sidecars(snapshot, task)) for task in tasks)
    return [
        SlotRequirements(task, all_node_requirements(snapshot, task.service_id, pod.spec.task))
        for task, pod in pods
        if pod
    ]


def requirements_of_slots(snapshot: Snapshot, users: Iterable[VolumeSlot]) -> list[SlotRequirements]:
    """The requirements of the next task of each slot in `users`. Slots that should run no task are skipped."""
    newest = []
    for service_id, slot in sorted({user.owner for user in users if user.is_kept}):
        tasks = tasks_of_slot(snapshot, placeholder_task(snapshot.services[service_id], slot))
        newest += [task for task in tasks if is_wanted(task)][-1:]
    return requirements_of_tasks(snapshot, newest)


def is_move_stopping_tasks(home: VolumeHome) -> bool:
    """Whether a move has begun to stop the volume's tasks."""
    return home.HasField("leaving_since") or bool(home.stopping_first)


def incoming_slots(snapshot: Snapshot, users: VolumeSlotIndex) -> list[IncomingSlot]:
    """The slots that are following their volumes to another node.

    Their volumes are still moving, or have arrived while their tasks have no node yet."""
    found: dict[tuple[str, Owner], IncomingSlot] = {}
    moving = (volume for volume in snapshot.volumes if volume.home.next_node_id)
    for volume in sorted(moving, key=lambda each: (is_move_stopping_tasks(each.home), each.id)):
        home = volume.home
        for need in requirements_of_slots(
            snapshot, (user for user in users.slots_of_volume(volume.spec.name) if user.node_id == home.node_id)
        ):
            found[home.next_node_id, need.owner] = IncomingSlot(home.next_node_id, need, is_move_stopping_tasks(home))
    found |= {(each.node_id, each.need.owner): each for each in _incoming_slots_awaiting_placement(snapshot)}
    return [found[key] for key in sorted(found)]


def _incoming_slots_awaiting_placement(snapshot: Snapshot) -> Iterator[IncomingSlot]:
    for task in snapshot.tasks.unplaced():
        last = last_placed_task(snapshot, task) if task.slot and not task.partner_id and is_live(task) else None
        if last is None or holds_node_resources(last) or (pod := revision_with_listed_sidecars(snapshot, task)) is None:
            continue
        homes = {each.home.node_id for each in volumes_with_primary(snapshot, pod.spec.task, pod.spec.name, task.slot)}
        for node_id in homes - {"", last.node_id}:
            (need,) = requirements_of_tasks(snapshot, [task])
            yield IncomingSlot(node_id, need, has_stopped=True, has_data=True)


class FreeResources:
    """The free resources of each node, less those of the tasks that are moving there with their volumes.

    Use one instance for one round of planning, and call `reserve` for each planned move. With `only_stopped`, a move that has
    begun reserves nothing while its tasks still run on the old node."""

    def __init__(self, snapshot: Snapshot, users: VolumeSlotIndex, *, only_stopped: bool = False) -> None:
        self._snapshot, self._users, self._only_stopped = snapshot, users, only_stopped
        self._tallies: dict[str, NodeTally] = {}
        self._counted: set[tuple[str, Owner]] = set()

    def why_full(self, node: Node, needs: Sequence[SlotRequirements]) -> str:
        """Why the node lacks room for these tasks together. Empty if they fit. The text follows the node's name."""
        if not needs:
            return ""
        found = _copy_tally(self._resource_use_with_reservations(node))
        if not any(has_low_priority(self._snapshot, need.task.service_name) for need in needs):
            self._free_low_priority_devices(found)
        for need in needs:
            if not self._is_already_reserved(node, need):
                refusals = Refusals()
                if reason := need.demand.why_node_has_no_room(found, need.task, refusals):
                    return f'{explain_unsuitable_node(reason, refusals, need.demand)} for service "{need.task.service_name}"'
                _reserve_resources(found, need)
        return ""

    def reserve(self, node: Node, needs: Iterable[SlotRequirements]) -> None:
        """Reserves the node's resources for tasks that will move there."""
        for need in needs:
            found = self._resource_use_with_reservations(node)
            if not self._is_already_reserved(node, need):
                self._counted.add((node.id, need.owner))
                _reserve_resources(found, need)

    @cached_property
    def _incoming_slots(self) -> list[IncomingSlot]:
        return [
            each for each in incoming_slots(self._snapshot, self._users) if each.has_stopped or not self._only_stopped
        ]

    def _resource_use_with_reservations(self, node: Node) -> NodeTally:
        if node.id not in self._tallies:
            self._tallies[node.id] = tally_node(self._snapshot, node)
            self.reserve(node, (each.need for each in self._incoming_slots if each.node_id == node.id))
        return self._tallies[node.id]

    def _is_already_reserved(self, node: Node, need: SlotRequirements) -> bool:
        there = (task for task in tasks_of_slot(self._snapshot, need.task) if task.node_id == node.id)
        return (node.id, need.owner) in self._counted or any(map(holds_node_resources, there))

    def _free_low_priority_devices(self, found: NodeTally) -> None:
        """Frees the devices of low-priority tasks in `found`, because the scheduler would stop these tasks."""
        for task in self._snapshot.tasks.with_ports_or_generic_resources(found.node.id):
            if has_low_priority(self._snapshot, task.service_name):
                for each in task.resources:
                    found.held.remove(each)


def _copy_tally(found: NodeTally) -> NodeTally:
    return replace(
        found,
        by_service=copy(found.by_service),
        by_revision=copy(found.by_revision),
        host_ports=copy(found.host_ports),
        held=copy(found.held),
        services=copy(found.services),
        avoided={name: copy(others) for name, others in found.avoided.items()},
    )


def _reserve_resources(found: NodeTally, need: SlotRequirements) -> None:
    task, wanted = copy(need.task), need.demand.resources
    task.ClearField("resources")
    task.resources.extend(found.choose_generic_resources(wanted) or ())
    found.add_task(task, wanted, need.demand.avoid)
