"""Decides which unused anonymous volumes the nodes keep for a while, and which they remove at once.

A volume in `Node.set_aside` stays for a while, so that a rollback can restore it. A volume in `Node.discarded` is
removed at once. That list has the volumes of services with the label `swarm.fresh=true`, and those that no rollback needs
(`surplus_rollback_volumes`). If another service mounts a volume by its name, that volume stays for good, like any named
one.

The volumes of a service that no longer exists are deleted only if the managers have seen its removal. A service that is
merely unknown may be newer than the backup from which the swarm was restored, or belong to another swarm. Each node has its
own list of the removed services, because a node that is down may return long after the removal.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from swarm.specs.storage.anonymous import AnonymousOwner, owner_of_anonymous
from swarm.specs.storage.volumes import is_fresh_service, volume_mounts
from swarm.v1.types_pb2 import Node, Volume

from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import anonymous_volumes
from orchestrator.core.volumes.anonymous import unneeded_volume_names
from orchestrator.core.volumes.primary_nodes import is_missing_on_primary, services_using_volume
from orchestrator.core.volumes.setting_aside import RollbackVolumeLister, surplus_rollback_volumes

MAX_UNREPORTED = 32  # removed services of which a node reports no volume yet; the oldest go first


def plan_anonymous_volume_cleanup(snapshot: Snapshot, now: float) -> Iterator[Change]:
    """Updates each node's lists of anonymous volumes to delete now or later, and removes their `Volume` objects.

    Call this before a removed service or an old task is deleted from the store, because those records show which service
    owns each volume."""
    removing = sorted(service.id for service in snapshot.services.being_removed())
    removed = _removing_service_ids_by_node(snapshot, removing)
    if not (removed or removing):
        return
    mounted = {each.source for one in snapshot.services if not one.removing for each in volume_mounts(one.spec.task)}
    gone = {*removing, *(id_ for node in snapshot.nodes.with_anonymous_volumes() for id_ in node.removed_services)}
    for volume in snapshot.volumes:
        if volume.spec.name not in mounted and _is_unneeded_anonymous_volume(snapshot, volume, gone):
            yield Remove(kinds.VOLUME, volume.id)
    yield from _update_nodes_cleanup_lists(snapshot, removed, mounted, now)


def _removing_service_ids_by_node(snapshot: Snapshot, removing: Sequence[str]) -> dict[str, list[str]]:
    """For each node with anonymous volumes, the ids of the services in `removing` that have some there."""
    removed: dict[str, list[str]] = {node.id: [] for node in snapshot.nodes.with_anonymous_volumes()}
    for service_id in removing:
        writing = {task.node_id for task in snapshot.tasks.of_service(service_id) if task.status.anonymous_volumes}
        for node_id in writing.union(node.id for node in snapshot.nodes.with_anonymous_volumes(service_id)):
            removed.setdefault(node_id, []).append(service_id)
    return removed


def _is_unneeded_anonymous_volume(snapshot: Snapshot, volume: Volume, gone: Collection[str]) -> bool:
    """Whether the volume is an anonymous one that its service no longer needs. `gone` has the ids of removed services.

    A host that has left and joined again has a new node, which does not list these services and so keeps their volumes. For
    those volumes the result is False, because a drain must be able to move them."""
    owner = owner_of_anonymous(volume.spec.name)
    if not owner:
        return False
    if _has_fresh_label(snapshot, owner.service_id):
        return True
    home = snapshot.nodes.get(volume.home.node_id)
    is_unneeded = (
        owner.service_id in gone if home is None else bool(unneeded_volume_names(snapshot, home, [volume.spec.name]))
    )
    is_deleted = bool(volume.home.node_id) and is_missing_on_primary(snapshot, volume)  # by a user, on its node
    return (is_unneeded or is_deleted) and not any(
        services_using_volume(snapshot, volume)
    )  # a rollback may be taking it back


def _update_nodes_cleanup_lists(
    snapshot: Snapshot, removed: Mapping[str, list[str]], mounted: set[str], now: float
) -> Iterator[Change]:
    """Updates each node's `removed_services`, `set_aside` and `discarded`. Volumes in `mounted` are never listed."""
    taken_over = {owner.service_id for owner in map(owner_of_anonymous, mounted) if owner}
    set_aside, nodes = (
        RollbackVolumeLister(snapshot, now, mounted),
        list(filter(None, map(snapshot.nodes.get, sorted(removed)))),
    )
    volumes = {
        node.id: {name: owner for name, owner in anonymous_volumes(node).items() if name not in mounted}
        for node in nodes
    }
    services = {
        node.id: _removed_service_ids_with_volumes_left(node, volumes[node.id], removed[node.id], taken_over)
        for node in nodes
    }
    entries = {node.id: set_aside.entries(node, volumes[node.id], services[node.id]) for node in nodes}
    too_many = surplus_rollback_volumes(snapshot, entries)
    for node in nodes:
        discarded = sorted(
            name
            for name, owner in volumes[node.id].items()
            if (node.id, name) in too_many or _has_fresh_label(snapshot, owner.service_id)
        )
        old = list(node.removed_services), list(node.discarded), list(node.set_aside)
        if (services[node.id], discarded, entries[node.id]) != old:
            changed = copy_of(node)
            changed.removed_services[:], changed.discarded[:] = services[node.id], discarded
            del changed.set_aside[:]
            changed.set_aside.extend(entries[node.id])
            yield Update(changed)


def _removed_service_ids_with_volumes_left(
    node: Node, volumes: Mapping[str, AnonymousOwner], added: Collection[str], taken_over: set[str]
) -> list[str]:
    """The new `Node.removed_services`: the ids of the removed services that may still have volumes on the node.

    A service is in `taken_over` if another service now mounts one of its volumes. Such a service stays in the list only
    while it has other volumes on the node."""
    reported = {owner.service_id for owner in volumes.values()}
    ids = [id_ for id_ in dict.fromkeys((*node.removed_services, *added)) if id_ in reported or id_ not in taken_over]
    forgotten = set([id_ for id_ in ids if id_ not in reported and id_ not in added][:-MAX_UNREPORTED])
    return [id_ for id_ in ids if id_ not in forgotten]


def _has_fresh_label(snapshot: Snapshot, service_id: str) -> bool:
    service = snapshot.services.get(service_id)
    return service is not None and is_fresh_service(service.spec)
