"""Finds the *stranded* slots: those that cannot run on the node with their data.

Only for these slots may a user abandon the data with `volume promote --empty`, so that they start with an empty volume.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from weakref import WeakKeyDictionary

from swarm.rules.task_causes import cause_of
from swarm.specs.scheduling.modes import mode_name
from swarm.specs.storage.volumes import asks_to_spread
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import (
    AVAILABILITY_DRAIN,
    NODE_STATE_DOWN,
    TASK_CAUSE_AWAITS_DATA,
    Service,
    SlotData,
    Task,
    TaskSpec,
    Volume,
)

from orchestrator.core.queries.node_filters import all_node_requirements
from orchestrator.core.queries.pods import main_service_of, merged_pod_revision, sidecars_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes import anonymous
from orchestrator.core.volumes.primary_nodes import services_that_may_use, services_using_volume, volumes_with_primary
from orchestrator.core.volumes.slot_data import placeholder_task, slot_numbers, tasks_of_slot
from orchestrator.core.volumes.slots import find_slot_node, local_volume_names, volume_locations_of_slot
from orchestrator.core.volumes.writers import mounted_volume_names_of_slot

_STRANDED_ON: WeakKeyDictionary[Snapshot, dict[str, set[str]]] = WeakKeyDictionary()


@dataclass(frozen=True)
class SlotDataLocation:
    """The node on which one slot of a service has a volume or a host directory."""

    service: Service
    data: SlotData


def slot_locations_of_volume(snapshot: Snapshot, name: str) -> list[SlotDataLocation]:
    """For each numbered slot that uses a volume of this name, the node that has the slot's volume, if there is one."""
    return _locations_by_volume(snapshot, [name])[name]


def slot_locations_of_service(
    snapshot: Snapshot, service: Service, names: Collection[str]
) -> Iterator[SlotDataLocation]:
    """For each slot of the service, the nodes on which it has the volumes in `names`."""
    return _volume_locations_of_service(snapshot, service, set(names).__contains__)


def nodes_of_stranded_slots_by_volume(snapshot: Snapshot, names: Collection[str]) -> dict[str, set[str]]:
    """For each volume, the ids of the nodes that have the volume but cannot run a slot that uses it.

    The result is cached for the snapshot, because it is needed for each waiting task."""
    known = _STRANDED_ON.setdefault(snapshot, {})
    for name, places in _locations_by_volume(snapshot, [each for each in names if each not in known]).items():
        known[name] = {each.data.node_id for each in places if is_stranded(snapshot, each)}
    return {name: known[name] for name in names}


def _locations_by_volume(snapshot: Snapshot, names: Collection[str]) -> dict[str, list[SlotDataLocation]]:
    """For each of these volumes, the slots that have it and their nodes. The mounts of a service are read only once."""
    found: dict[str, list[SlotDataLocation]] = {name: [] for name in names}
    services = {each.id: each for name in names for each in services_that_may_use(snapshot, name)}
    for service in services.values():
        for place in _volume_locations_of_service(snapshot, service, found.__contains__):
            found[place.data.name].append(place)
    return found


def stranded_volume_names(snapshot: Snapshot) -> set[str]:
    """The names of the volumes whose slots cannot run on the node that has them."""
    places = (
        each
        for service in snapshot.services
        for each in _volume_locations_of_service(snapshot, service, lambda _: True)
    )
    return {each.data.name for each in places if is_stranded(snapshot, each)}


def _volume_locations_of_service(
    snapshot: Snapshot, service: Service, is_asked: Callable[[str], bool]
) -> Iterator[SlotDataLocation]:
    yield from (each for each in _anonymous_volume_locations(snapshot, service) if is_asked(each.data.name))
    spec = TaskSpec() if service.removing else _task_spec_with_sidecars(snapshot, service)
    sources = [each for each in local_volume_names(snapshot, spec, with_fresh=False) if "{{" in each or is_asked(each)]
    for slot in slot_numbers(snapshot, service) if sources else ():
        if names := list(filter(is_asked, (in_slot(each, service.spec.name, slot) for each in sorted(sources)))):
            yield from (
                SlotDataLocation(service, each)
                for each in _locate_volumes(snapshot, placeholder_task(service, slot), spec, names)
            )


def _anonymous_volume_locations(snapshot: Snapshot, service: Service) -> Iterator[SlotDataLocation]:
    for each in () if service.removing else anonymous.anonymous_volumes_pinning_service(snapshot, service):
        if slot := each.holder.slot:
            yield SlotDataLocation(service, SlotData(slot=slot, name=each.name, node_id=each.node_id))


def _task_spec_with_sidecars(snapshot: Snapshot, service: Service) -> TaskSpec:
    sidecars = [snapshot.revisions[each.revision_id] for each in sidecars_of(snapshot, service.id)]
    return (
        merged_pod_revision(snapshot.revisions[service.revision_id], sidecars).spec.task
        if sidecars
        else service.spec.task
    )


def _locate_volumes(snapshot: Snapshot, task: Task, spec: TaskSpec, names: Sequence[str]) -> Iterator[SlotData]:
    volumes = volumes_with_primary(snapshot, spec, task.service_name, task.slot)
    homes = {each.spec.name: each.home.node_id for each in volumes}
    known = {each.name: each for each in volume_locations_of_slot(snapshot, task, spec)}
    is_new = any(not homes.get(name) and name not in known for name in names)
    slot_node = find_slot_node(snapshot, task, spec) if is_new else None
    for name in names:
        if home := homes.get(name):
            yield SlotData(slot=task.slot, name=name, node_id=home)
        elif name in known:
            if known[name].node_id:
                yield known[name]
        elif slot_node and slot_node.volume:  # a new slot that finds the volume there
            holders = (node.id for node in snapshot.nodes.with_volume(name) if node.id == slot_node.node_id)
            yield from (SlotData(slot=task.slot, name=name, node_id=each) for each in holders)


def do_all_tasks_share_files(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether all tasks of the volume use the same files. Otherwise each node has its own volume under that name."""
    if volume.spec.copies.count or volume.spec.backups.target:
        return True
    users = [each.spec for each in services_using_volume(snapshot, volume)]
    if snapshot.volumes.namesakes(volume.spec.name):
        return False
    if "{{" in volume.spec.name or any(mode_name(each).startswith("global") for each in users):
        return False
    is_spread = any(
        asks_to_spread(each) and volume.spec.name in mounted_volume_names_of_slot(each.task, each.name, 0)
        for each in users
    )
    nodes = {each.data.node_id for each in slot_locations_of_volume(snapshot, volume.spec.name)}
    return not is_spread and len(nodes) <= 1


def lost_or_stranded_locations(snapshot: Snapshot, places: Sequence[SlotDataLocation]) -> list[SlotDataLocation]:
    """The `places` whose nodes are down or removed.

    If there are none, the result has those whose slots cannot run on their node for another reason."""
    lost = [each for each in places if _is_node_down_or_removed(snapshot, each)]
    return lost or [each for each in places if is_stranded(snapshot, each)]


def is_stranded(snapshot: Snapshot, place: SlotDataLocation) -> bool:
    """Whether the slot cannot run on the node with its data, so that its task waits, or its next task would."""
    if _is_node_down_or_removed(snapshot, place):
        return True
    service = main_service_of(snapshot, place.service.id) or place.service
    live = [task for task in tasks_of_slot(snapshot, placeholder_task(service, place.data.slot)) if is_live(task)]
    if any(cause_of(task.status) == TASK_CAUSE_AWAITS_DATA for task in live):
        return True
    node, demand = snapshot.nodes[place.data.node_id], all_node_requirements(snapshot, service.id, service.spec.task)
    is_kept_off = node.spec.availability == AVAILABILITY_DRAIN or not all(
        each.allows(node) for each in demand.constraints
    )
    return is_kept_off and (not live or any(task.node_id != node.id for task in live))


def _is_node_down_or_removed(snapshot: Snapshot, place: SlotDataLocation) -> bool:
    node = snapshot.nodes.get(place.data.node_id)
    return node is None or node.status.state == NODE_STATE_DOWN
