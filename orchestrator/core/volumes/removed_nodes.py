"""Records which data a node has when it is removed from the swarm, because its reports and its tasks go with it.

Without this record, tasks would start with the outdated files of another node, or with none. So if all tasks of a volume
need the removed node's files, that node becomes the volume's primary node, and `failover` handles it like any lost primary.
Other volumes and host directories on the node are recorded for each slot in `Service.slot_data`. The tasks of these slots
wait until the host joins again, or a user chooses other files with `volume promote`.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

import random
from collections.abc import Iterator

from swarm.basics.ids import id_source
from swarm.basics.names import is_superseded_volume
from swarm.rules import volume_versions as versions
from swarm.specs.storage.volumes import DRIVER, has_primary
from swarm.v1.types_pb2 import Node, RemovedHome, Service, SlotData, Volume, VolumeHome

from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from orchestrator.core.volumes.contents import (
    VolumeContents,
    contents_on_node,
    is_up_to_date,
    known_contents,
    nodes_never_given_volume,
)
from orchestrator.core.volumes.primary_nodes import services_using_volume, set_primary
from orchestrator.core.volumes.slot_data import data_of_service, entry_to_start_empty, with_slot_data
from orchestrator.core.volumes.slots import is_volume_empty_on_node, nodes_last_using_volume
from orchestrator.core.volumes.stranded import do_all_tasks_share_files
from orchestrator.core.volumes.usage import mounts_volume
from orchestrator.core.volumes.users import VolumeSlotIndex


def record_data_of_removed_node(snapshot: Snapshot, node: Node, now: float) -> list[Change]:
    """The changes that record which volumes and directories a node had. Commit them with the node's removal."""
    volumes = list(_record_or_clear_lost_primaries(snapshot, node, now))
    after = snapshot.with_changes(volumes) if volumes else snapshot
    services = (each for each in snapshot.services if not each.removing)
    return [*volumes, *(change for each in services for change in _record_slot_data(after, each, node))]


def _record_or_clear_lost_primaries(snapshot: Snapshot, node: Node, now: float) -> Iterator[Change]:
    primary_here = {
        volume.spec.name for volume in snapshot.volumes.with_primary_node(node.id) if not volume.HasField("namesake")
    }
    users = VolumeSlotIndex(snapshot)
    for name in sorted(primary_here | {used.name for used in node.description.used_volumes}):
        volume, found = copy_of(stored_volume_or_placeholder(snapshot, name)), known_contents(snapshot, name)
        own = contents_on_node(found, node.id, own=True)
        if name not in primary_here:
            if (
                volume.home.node_id
                or own is None
                or not _has_files_that_all_tasks_need(snapshot, volume, node, own, found)
            ):
                continue
            set_primary(snapshot, volume, node.id, now, keeps_own=True)
        removed = RemovedHome(hostname=node.description.hostname, contents=own.contents if own else None)
        volume.home.removed.CopyFrom(removed)
        if is_volume_empty_on_node(snapshot, node, name) and all(each.is_empty for each in found):
            clear_primary(volume)
        if volume.id:
            yield Update(volume)
        else:
            volume.id, volume.spec.driver = id_source(random.Random(f"{node.id} {name}"))(), DRIVER
            volume.spec.labels.update(users.labels(name))
            volume.model.SetInParent()
            yield Create(volume)


def _has_files_that_all_tasks_need(
    snapshot: Snapshot, volume: Volume, node: Node, own: VolumeContents, found: list[VolumeContents]
) -> bool:
    """Whether the removed node has the files that every task with this volume needs, also tasks of future services."""
    name, users = volume.spec.name, list(services_using_volume(snapshot, volume))
    if is_volume_empty_on_node(snapshot, node, name) or not do_all_tasks_share_files(snapshot, volume):
        return False
    if is_superseded_volume(name) and not any(mounts_volume(each.spec.task, name) for each in users):
        return False  # a drain leaves it, and no task will wait for it
    others = [each for each in found if each is not own and not each.is_empty and not each.is_unused_by_tasks]
    used_on = {id_ for service in users for id_ in nodes_last_using_volume(snapshot, service, name)}
    if own.is_unused_by_tasks:  # a user may have restored it there
        return not others and used_on <= {node.id} and node.id not in nodes_never_given_volume(snapshot, name)
    is_newest = is_up_to_date(own, found) and any(
        versions.conflicts_with(each.contents, own.contents) for each in others
    )
    return is_newest or used_on == {node.id} or not (used_on or others)


def clear_primary(volume: Volume) -> None:
    """Clears the volume's primary node, so that the next task may start on any node. Changes `volume`."""
    generation, lost = volume.home.generation, volume.home.removed.contents.version.term
    terms = versions.latest((*volume.home.supersedes, lost))
    volume.ClearField("home")
    if has_primary(volume):
        volume.home.CopyFrom(VolumeHome(generation=generation, supersedes=terms))


def _record_slot_data(snapshot: Snapshot, service: Service, node: Node) -> Iterator[Change]:
    """Stores in `Service.slot_data` which data the service's slots have on the node that is being removed.

    It skips volumes with a primary node, because `Volume.home` records those."""
    entries, hostname = [], node.description.hostname or node.id
    for each in data_of_service(snapshot, service):
        is_volume = each.kind == SlotData.KIND_VOLUME
        if each.node_id != node.id or (is_volume and stored_volume_or_placeholder(snapshot, each.name).home.node_id):
            continue
        each.hostname = hostname
        entries.append(
            entry_to_start_empty(each) if is_volume and is_volume_empty_on_node(snapshot, node, each.name) else each
        )
    for volume in snapshot.volumes.namesakes_used_by_service(service.spec.name):
        if volume.home.node_id == node.id:  # it may have arrived there, and no task has shown that yet
            entries.append(
                SlotData(slot=volume.namesake.slot, name=volume.spec.name, node_id=node.id, hostname=hostname)
            )
    if entries:
        yield Update(with_slot_data(snapshot, service, entries))
