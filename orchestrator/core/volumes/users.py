"""Finds the slots that use the volume of a given name, and the node on which each of those slots has the volume."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property

from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.templates import expanded, expanded_labels, in_slot, values_of
from swarm.v1.types_pb2 import Node, Service, Task, TaskSpec, VolumeSpec

from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live, is_wanted
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.contents import trusted_nodes_reporting_volume
from orchestrator.core.volumes.directories import directories_pinning_service
from orchestrator.core.volumes.slots import (
    SlotNode,
    find_slot_node,
    is_used_by_other_slot,
    is_volume_empty_on_node,
    volume_locations_of_slot,
)

RELEASED = "released"  # in place of a node, for a slot that has given up its volume and is about to get a new one
type Owner = tuple[str, int]  # the id of a service and a slot; a sidecar has those of its main service


@dataclass(frozen=True)
class VolumeSlot:
    """A slot that uses a volume, and the node where it has that volume."""

    service: Service
    slot: int
    owner: Owner
    node_id: str  # where it has the volume; empty: it has none yet
    is_live: bool  # it has a task that runs, or waits to
    is_kept: bool  # False for a replica that the service no longer has, and for a job that has ended


@dataclass(frozen=True)
class MountedVolume:
    """A volume in the spec of a service."""

    service: Service
    spec: VolumeSpec
    slot: int = 0  # 0: all slots have this name
    follows_slot: bool = True  # False if the name has placeholders of the node or the task

    @property
    def is_global(self) -> bool:
        return mode_name(self.service.spec).startswith("global")


@dataclass
class _SlotLocations:
    """Caches the nodes on which a task's slot has its volumes, so that they are not looked up again for each volume."""

    snapshot: Snapshot
    task: Task
    spec: TaskSpec

    @cached_property
    def nodes(self) -> Mapping[str, str]:
        """The id of the node of each of the task's volumes, or RELEASED, by the volume's name."""
        return {
            each.name: each.node_id or RELEASED
            for each in volume_locations_of_slot(self.snapshot, self.task, self.spec)
        }

    @cached_property
    def slot_node(self) -> SlotNode | None:
        """The node with the slot's data, or else the node where the slot ran last."""
        return find_slot_node(self.snapshot, self.task, self.spec)


class VolumeSlotIndex:
    """Finds the slots that use each volume, in one snapshot. Specs are read once, and tasks only when needed."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._users: dict[str, Sequence[VolumeSlot]] = {}
        self._places: dict[str, Mapping[Owner, str]] = {}
        self._data: dict[tuple[str, str], _SlotLocations] = {}  # by the ids of the task and the service

    def mounts(self, name: str) -> Sequence[MountedVolume]:
        return self._mounts_by_volume.get(name, ())

    def labels(self, name: str) -> Mapping[str, str]:
        """The labels that a task would give the volume. They come from its spec, because nodes report no labels."""
        mounted = next(iter(self.mounts(name)), None)
        if mounted is None:
            return {}
        tasks = (each for each in self._snapshot.tasks.of_service(mounted.service.id) if mounted.slot in (0, each.slot))
        task = max(tasks, key=lambda each: (bool(each.node_id), each.meta.created_index), default=None)
        if task is None:
            return mounted.spec.labels
        node = self._snapshot.nodes.get(task.node_id) or Node()
        return expanded_labels(mounted.spec.labels, values_of(task, mounted.service.spec, node.description))

    def volume_names_of_slot(self, service_id: str, slot: int) -> list[str]:
        """The sorted names of the volumes that a slot uses, with those of its sidecars."""
        return sorted(
            {
                *self._volume_names_by_slot.get((service_id, 0), ()),
                *self._volume_names_by_slot.get((service_id, slot), ()),
            }
        )

    def slots_of_volume(self, name: str) -> Sequence[VolumeSlot]:
        """The slots that use a volume of this name, on any node. Global services have no slots."""
        if name not in self._users:
            mounts = {(each.service.id, each.slot): each for each in self.mounts(name) if not each.is_global}
            self._users[name] = [user for _, each in sorted(mounts.items()) for user in self._slots_using(each, name)]
        return self._users[name]

    def node_id_of_volume(self, name: str, owner: Owner) -> str:
        """The id of the node on which one slot has the volume. Empty if it has none yet, and RELEASED if it gave it up."""
        if name not in self._places:
            self._places[name] = {user.owner: user.node_id for user in self.slots_of_volume(name)}
        return self._places[name].get(owner, "")

    @cached_property
    def _mounts_by_volume(self) -> Mapping[str, Sequence[MountedVolume]]:
        found = defaultdict(list)
        for service in self._snapshot.services:
            for name, mounted in () if service.removing else self._volumes_mounted_by(service):
                found[name].append(mounted)
        return found

    @cached_property
    def _volume_names_by_slot(self) -> Mapping[Owner, Sequence[str]]:
        found = defaultdict(list)
        for name, mounts in self._mounts_by_volume.items():
            for each in mounts:
                found[self._main_service_and_slot(each.service, each.slot)].append(name)
        return found

    def _main_service_and_slot(self, service: Service, slot: int) -> Owner:
        return (main_service_of(self._snapshot, service.id) or service).id, slot

    def _volumes_mounted_by(self, service: Service) -> Iterator[tuple[str, MountedVolume]]:
        for each in anonymous.anonymous_volumes_pinning_service(self._snapshot, service):
            yield each.name, MountedVolume(service, VolumeSpec(), each.holder.slot)
        for mount in volume_mounts(service.spec.task):
            if "{{" not in mount.source:
                yield mount.source, MountedVolume(service, mount.volume.spec)
                continue
            for _, (*_, task) in self._snapshot.tasks.slots(service.id):
                name = in_slot(mount.source, service.spec.name, task.slot)
                if "{{" not in name:
                    yield name, MountedVolume(service, mount.volume.spec, task.slot)
                elif node := self._snapshot.nodes.get(self._node_id_of_slot_volume(task, service, name)):
                    name = expanded(name, values_of(task, service.spec, node.description))
                    yield name, MountedVolume(service, mount.volume.spec, task.slot, follows_slot=False)

    def _slots_using(self, mounted: MountedVolume, name: str) -> Iterator[VolumeSlot]:
        service = mounted.service
        slots = sorted(self._snapshot.tasks.slots(service.id), key=lambda each: each[1][-1].meta.created_index)
        last = {tasks[-1].slot: tasks for _, tasks in slots}  # of a job, those of its last run
        is_replicated = mode_name(service.spec) == "replicated"
        is_paused = not any(is_wanted(task) for tasks in last.values() for task in tasks)
        for slot, tasks in sorted(last.items()):
            if mounted.slot in (0, slot):
                has_task = any(map(is_live, tasks))
                is_kept = has_task or (is_replicated and (is_paused or any(map(is_wanted, tasks))))
                node_id = self._node_id_of_slot_volume(tasks[-1], service, name)
                yield VolumeSlot(service, slot, self._main_service_and_slot(service, slot), node_id, has_task, is_kept)
        if not last:
            yield VolumeSlot(service, 1, self._main_service_and_slot(service, 1), "", is_live=False, is_kept=False)

    def _node_of_volume_moved_without_directory(
        self, task: Task, service: Service, name: str, slot_node: SlotNode
    ) -> str:
        """The id of the node to which a drain moved a slot's volume, while the slot's host directory stayed behind.

        A drain can do that while no service uses the volume. The node must have files in the volume, no host
        directory of this service, and no other slot that uses the volume. The result is empty unless exactly one such
        node exists, the node with the slot's directory lacks the files, and the task has no node yet."""
        holders = {
            node.id
            for node in trusted_nodes_reporting_volume(self._snapshot, name)
            if not is_volume_empty_on_node(self._snapshot, node, name)
        }
        bound = {each.data.node_id for each in directories_pinning_service(self._snapshot, service)}
        free = [
            node_id for node_id in holders - bound if not is_used_by_other_slot(self._snapshot, task, name, node_id)
        ]
        return free[0] if len(free) == 1 and slot_node.node_id not in holders and not task.node_id else ""

    def _node_id_of_slot_volume(self, task: Task, service: Service, name: str) -> str:
        volume = self._snapshot.volumes.in_slot(name, service.spec.name, task.slot)
        if volume is not None and volume.home.node_id:
            return volume.home.node_id
        if node_id := next(
            (
                each.node_id
                for each in anonymous.anonymous_volumes_inherited_by(self._snapshot, task)
                if each.name == name
            ),
            "",
        ):
            return node_id
        data = self._data.setdefault((task.id, service.id), _SlotLocations(self._snapshot, task, service.spec.task))
        if name in data.nodes:
            return data.nodes[name]
        slot_node = data.slot_node
        if slot_node is None or not slot_node.volume:
            stray = (
                self._node_of_volume_moved_without_directory(task, service, name, slot_node)
                if slot_node and slot_node.directory
                else ""
            )
            return stray or (task.node_id if is_live(task) and not task.status.cause else "")
        if slot_node.volume != name and len(holders := trusted_nodes_reporting_volume(self._snapshot, name)) == 1:
            return holders[0].id  # a new slot finds each of its volumes where it was left
        return slot_node.node_id
