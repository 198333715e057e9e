"""Finds the volumes that must stay consistent, because a database in one may refer to files in another.

Two volumes are *related* if the services of one stack use both, if one slot uses both, or if both are related to a third
volume. Related volumes with copies and the same primary node are a *copy set* (`Volume.copy_set`): the node copies them at
one moment, and they fail over together.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from swarm.basics.clock import seconds_of
from swarm.basics.names import STACK_LABEL
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.templates import in_slot
from swarm.v1.types_pb2 import NODE_STATE_DOWN, Mount, Rewind, Service, Volume

from orchestrator.core.queries.volumes import mount_pins_tasks, stored_volume_or_placeholder
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.volumes.members import cluster_members_of, quorum_writing_to
from orchestrator.core.volumes.primary_nodes import other_volumes_in_copy_set, slots_with_own_volumes, volume_report_of


def _local_data_mounts(snapshot: Snapshot) -> Iterator[tuple[Service, int, str, Mount]]:
    """The mounts of local volumes that are no caches, each with its service, its slot and the volume's name."""
    for service in snapshot.services:
        for mount in () if service.removing else volume_mounts(service.spec.task):
            for slot in slots_with_own_volumes(snapshot, service):
                name = in_slot(mount.source, service.spec.name, slot)
                if "{{" not in name and mount_pins_tasks(snapshot, mount, stored_volume_or_placeholder(snapshot, name)):
                    yield service, slot, name, mount


def _related_volumes(snapshot: Snapshot) -> Mapping[str, frozenset[str]]:
    """Maps the name of each volume to the names of all related volumes, including its own."""
    used: defaultdict[object, set[str]] = defaultdict(set)
    for service, slot, name, _ in _local_data_mounts(snapshot):
        used[service.spec.labels.get(STACK_LABEL) or (service.id, slot)].add(name)
    related: dict[str, frozenset[str]] = {}
    for names in used.values():
        merged = frozenset(names).union(*{related[name] for name in names if name in related})
        related |= dict.fromkeys(merged, merged)
    return related


def copy_set_ids_by_volume(snapshot: Snapshot) -> Mapping[str, str]:
    """Maps the id of each volume that fails over together with others to the lowest id among them (`Volume.copy_set`)."""
    copied = [each for each in snapshot.table(kinds.VOLUME) if each.spec.copies.count and each.home.node_id]
    if len(copied) <= 1:
        return {}
    related, sets = _related_volumes(snapshot), defaultdict(list)
    for volume in copied:
        if volume.spec.name in related:
            sets[related[volume.spec.name], volume.home.node_id].append(volume.id)
    return {id_: min(ids) for ids in sets.values() if len(ids) > 1 for id_ in ids}


def volumes_promoted_with(snapshot: Snapshot, volume: Volume) -> Sequence[Volume]:
    """The other volumes that fail over or are promoted together with this one.

    The volumes of a cluster with `swarm.quorum` are left out. If this volume has a *lease*, the volumes without one are left
    out too. A lease makes a node stop the volume's tasks when it cannot reach the managers. Without a lease, the operator
    must first confirm that the node is off."""
    node = snapshot.nodes.get(volume.home.node_id)
    others = [each for each in other_volumes_in_copy_set(snapshot, volume) if not quorum_writing_to(snapshot, each)]
    return [each for each in others if volume_report_of(node, each).leased or not volume_report_of(node, volume).leased]


def failover_time(snapshot: Snapshot, volume: Volume) -> float:
    """The delay in seconds before the volume fails over: the longest `failover` setting of all volumes that move together.

    With different delays, a node that returned between two failovers would keep only some of these volumes."""
    return max(seconds_of(each.spec.copies.failover) for each in (volume, *volumes_promoted_with(snapshot, volume)))


def volumes_with_later_writes(snapshot: Snapshot, name: str, rewind: Rewind) -> Mapping[str, float]:
    """The related volumes that are ahead of this one, because it has gone back to an earlier state and they have not.

    `rewind` gives the period whose writes this volume has lost. The result is sorted by name. Each value is the time up to
    which that volume has writes from this period, in seconds since the epoch. The volumes of other replicas and cluster
    members are left out, because their program synchronizes them itself."""
    to, mounts = seconds_of(rewind.to), list(_local_data_mounts(snapshot))
    own = {(service.id, slot) for service, slot, used, _ in mounts if used == name}
    specs = [snapshot.services[service_id].spec for service_id, _ in own]
    users = {each.name for spec in specs for each in (spec, *cluster_members_of(snapshot, spec))}
    written = {
        used
        for service, slot, used, mount in mounts
        if not mount.read_only and (service.spec.name not in users or (service.id, slot) in own)
    }
    ahead = {}
    for other in sorted(written.intersection(_related_volumes(snapshot).get(name, ())) - {name}) if to else ():
        volume, until = stored_volume_or_placeholder(snapshot, other), seconds_of(rewind.at)
        if seconds_of(volume.rewind.at) > to:
            until = min(until, seconds_of(volume.rewind.to))
        if (node := snapshot.nodes.get(volume.home.node_id)) and node.status.state == NODE_STATE_DOWN:
            until = min(until, seconds_of(node.status.since))
        if until > to and any(snapshot.nodes.with_volume(other)):
            ahead[other] = until
    return ahead
