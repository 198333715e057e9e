"""Decides which anonymous volumes the nodes remove (`Node.discarded`).

These are the volumes of removed services and of those with `swarm.fresh=true`, and all but a slot's last volume that began with
the image's files. A service counts as removed only if the managers have seen its removal. One that is merely unknown may be
newer than a restored snapshot, or of another swarm. Each node has its own list of these services, because it may return late.
If another service mounts a volume by its name, that volume stays for good, like any named one.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence

from swarm.specs.storage.anonymous import AnonymousOwner, owner_of_anonymous
from swarm.specs.storage.volumes import is_fresh_service, volume_mounts
from swarm.v1.types_pb2 import Node, Volume

from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import anonymous_volumes
from orchestrator.core.volumes.homes import is_gone, users_of

MAX_UNREPORTED = 32  # removed services of which a node reports no volume yet; the oldest go first


def discard_volumes(snapshot: Snapshot) -> Iterator[Change]:
    """Removes the anonymous volumes that no task will use again, and tells their nodes to delete them.

    Call this before the reaper sees a removed service."""
    removing = sorted(service.id for service in snapshot.services.being_removed())
    removed = _removing_by_node(snapshot, removing)
    if not (removed or removing):
        return
    mounted = {each.source for one in snapshot.services if not one.removing for each in volume_mounts(one.spec.task)}
    gone = {*removing, *(id_ for node in snapshot.nodes.with_anonymous() for id_ in node.removed_services)}
    for volume in snapshot.volumes:
        if volume.spec.name not in mounted and _is_abandoned(snapshot, volume, gone):
            yield Remove(kinds.VOLUME, volume.id)
    yield from _tell_nodes(snapshot, removed, mounted)


def _removing_by_node(snapshot: Snapshot, removing: Sequence[str]) -> dict[str, list[str]]:
    """For each node with anonymous volumes, the ids of the services in `removing` that have some there."""
    removed: dict[str, list[str]] = {node.id: [] for node in snapshot.nodes.with_anonymous()}
    for service_id in removing:
        writing = {task.node_id for task in snapshot.tasks.of_service(service_id) if task.status.anonymous_volumes}
        for node_id in writing.union(node.id for node in snapshot.nodes.with_anonymous(service_id)):
            removed.setdefault(node_id, []).append(service_id)
    return removed


def _is_abandoned(snapshot: Snapshot, volume: Volume, gone: Collection[str]) -> bool:
    """Whether the volume is an anonymous one that its service no longer needs. `gone` has the ids of removed services."""
    owner = owner_of_anonymous(volume.spec.name)
    if not owner:
        return False
    return owner.service_id in gone or _is_fresh(snapshot, owner.service_id) or _is_given_up(snapshot, volume)


def _tell_nodes(snapshot: Snapshot, removed: Mapping[str, list[str]], mounted: Collection[str]) -> Iterator[Change]:
    """Updates each node's lists of removed services and discarded volumes. The `mounted` volumes stay."""
    last = _last_set_aside(snapshot)
    taken_over = {owner.service_id for owner in map(owner_of_anonymous, mounted) if owner}
    for node in filter(None, map(snapshot.nodes.get, sorted(removed))):
        volumes = {name: owner for name, owner in anonymous_volumes(node).items() if name not in mounted}
        services = _remembered(node, volumes, removed[node.id], taken_over)
        discarded = sorted(_unwanted(snapshot, node, volumes, services, last))
        if services != node.removed_services or discarded != node.discarded:
            changed = copy_of(node)
            changed.removed_services[:], changed.discarded[:] = services, discarded
            yield Update(changed)


def _remembered(
    node: Node, volumes: Mapping[str, AnonymousOwner], added: Collection[str], taken_over: set[str]
) -> list[str]:
    """The ids of the removed services that the node's record keeps.

    A service is in `taken_over` if another service now mounts one of its volumes. It stays only while it owns others."""
    reported = {owner.service_id for owner in volumes.values()}
    ids = [id_ for id_ in dict.fromkeys((*node.removed_services, *added)) if id_ in reported or id_ not in taken_over]
    forgotten = set([id_ for id_ in ids if id_ not in reported and id_ not in added][:-MAX_UNREPORTED])
    return [id_ for id_ in ids if id_ not in forgotten]


def _unwanted(
    snapshot: Snapshot,
    node: Node,
    volumes: Mapping[str, AnonymousOwner],
    removed: Collection[str],
    last: Mapping[str, str],
) -> Iterator[str]:
    for name, owner in volumes.items():
        is_older = owner.has_image_files and name < last.get(_series(node, name, owner.slot), "")
        if is_older or owner.service_id in removed or _is_fresh(snapshot, owner.service_id):
            yield name


def _is_given_up(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether no slot needs a volume that was moved once, and a user has removed it from its node."""
    return bool(volume.home.node_id) and is_gone(snapshot, volume) and not any(users_of(snapshot, volume))


def _is_fresh(snapshot: Snapshot, service_id: str) -> bool:
    service = snapshot.services.get(service_id)
    return service is not None and is_fresh_service(service.spec)


def _last_set_aside(snapshot: Snapshot) -> dict[str, str]:
    """The newest name of each series. Only a node that has run the slot can make another's volume an older one."""
    last: dict[str, str] = {}
    for node in snapshot.nodes.with_anonymous():
        for name, owner in anonymous_volumes(node).items():
            if owner.has_image_files and node.id not in snapshot.nodes.ids_not_given(name):
                series = _series(node, name, owner.slot)
                last[series] = max(name, last.get(series, ""))
    return last


def _series(node: Node, name: str, slot: int) -> str:
    """What the volumes of one slot and path have in common. Each node is a slot of a global service."""
    return f"{name.rpartition('.')[0]} {slot or node.id}"
