"""Maintains `Node.given`, the list of the volumes that the managers have assigned to a node.

The module `contents` uses that list to decide which reports of volumes it trusts.

A node is given a volume when it gets a task that mounts it, when it is chosen to hold the volume, a copy or a clone of it,
and when a user restores the volume there. The volume stays in the list after that, because its files stay too. It leaves
the list when the node stops reporting it.

The managers cannot know which volumes a node got earlier if it has just joined, if it returns after a restore of the swarm,
or if it has no list yet after an upgrade. So they add every volume in its first report to the list.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator

from swarm.rules.reports import is_cut
from swarm.specs.storage.anonymous import owner_of_anonymous
from swarm.specs.storage.volumes import copy_holders
from swarm.specs.templates import expanded, values_of
from swarm.v1.types_pb2 import NODE_STATE_READY, GivenVolumes, Node, Task, Volume

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.volumes import stored_volume_or_placeholder
from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.changes import key_of_change
from orchestrator.core.store.states import has_run
from orchestrator.core.store.tables import reported_volume_names
from orchestrator.core.volumes.slots import local_volume_names

MAX_UNREPORTED = 64  # names in a record that the node does not report; the oldest go first


def _given_volumes_of(node: Node) -> GivenVolumes | None:
    """The list of the volumes that the managers have assigned to the node.

    If the node has no list yet, the result has all volumes that it reports, or is None if the node is not ready."""
    if node.HasField("given"):
        return node.given
    return GivenVolumes(names=sorted(_held_volume_names(node))) if _is_ready(node) else None


def given_volumes_after_report(snapshot: Snapshot, old: Node, new: Node) -> GivenVolumes | None:
    """The new `Node.given`, the list of assigned volumes, after the node's description or state has changed.

    None if the node has no list yet, and is not ready."""
    record, held = _given_volumes_of(old), _held_volume_names(new)
    if record is None and not _is_ready(new):
        return None
    names = list(record.names) if record is not None else []
    added = held.difference(names)
    if record is not None and old.status.epoch == new.status.epoch:
        added = _volumes_assigned_to(snapshot, new, added)
    is_complete = not is_cut(new.description)
    removed = _held_volume_names(old) - held if is_complete else set()
    return _without_oldest_unreported([name for name in (*names, *sorted(added)) if name not in removed], held)


def record_given_volumes(snapshot: Snapshot, node_id: str, names: Collection[str]) -> list[Change]:
    """Adds volumes to `Node.given`, so that the managers trust the node when it reports them, now or later."""
    node = snapshot.nodes.get(node_id)
    record = None if node is None else _given_volumes_of(node)
    if node is None or record is None or not (added := set(names).difference(record.names)):
        return []
    changed = copy_of(node)
    changed.given.CopyFrom(_without_oldest_unreported([*record.names, *sorted(added)], _held_volume_names(node)))
    return [Update(changed)]


def record_volumes_of_removed_tasks(before: Snapshot, after: Snapshot, changes: Iterable[Change]) -> list[Change]:
    """For each task that has run and that `changes` remove, adds its volumes to its node's `Node.given`.

    The node may report the volume of a short-lived task only after that task is gone."""
    by_node: dict[str, list[Task]] = defaultdict(list)
    for change in changes:
        task = before.tasks.get(change.id) if isinstance(change, Remove) and change.kind is kinds.TASK else None
        if task is not None and has_run(task):
            by_node[task.node_id].append(task)
    mounted = {
        node_id: set(_mounted_non_cache_volume_names(before, node_id, tasks))
        for node_id, tasks in sorted(by_node.items())
    }
    return [
        change for node_id, names in mounted.items() if names for change in record_given_volumes(after, node_id, names)
    ]


def record_volumes_of_withdrawn_copies(snapshot: Snapshot, changes: Iterable[Change]) -> list[Change]:
    """Adds a volume to `Node.given` if `changes` take its copy from that node, which may still report the copy later.

    A node loses a copy when a move is cancelled, or another node gets the copy. `changes` must not change any node."""
    by_node: dict[str, list[str]] = defaultdict(list)
    for change in changes:
        kind, id_ = key_of_change(change)
        if kind is kinds.VOLUME and (old := snapshot.volumes.get(id_)) is not None:
            new = change.object if isinstance(change, Update) else None
            for node_id in copy_holders(old) - (copy_holders(new) if isinstance(new, Volume) else set()):
                by_node[node_id].append(old.spec.name)
    return [
        change
        for node_id, names in sorted(by_node.items())
        for change in record_given_volumes(snapshot, node_id, names)
    ]


def _is_ready(node: Node) -> bool:
    return node.status.state == NODE_STATE_READY


def _held_volume_names(node: Node) -> set[str]:
    """The names of the volumes that the node holds.

    This includes those whose files are missing, because their disk may be mounted late."""
    return reported_volume_names(node).union(node.description.missing_volumes)


def _volumes_assigned_to(snapshot: Snapshot, node: Node, names: set[str]) -> set[str]:
    """The volumes among `names` that a task of the node mounts, or of which the node should hold a copy or a clone."""
    revisions = {each.id for each in snapshot.revisions.may_mount(names)} if names else set()
    tasks = (task for task in snapshot.tasks.on_node(node.id) if task.revision_id in revisions)
    mounted = set(_mounted_non_cache_volume_names(snapshot, node.id, tasks)) if revisions else set()
    if owners := {name: owner for name in names if (owner := owner_of_anonymous(name))}:
        slots = {(task.service_id, task.slot) for task in snapshot.tasks.on_node(node.id)}
        mounted.update(name for name, owner in owners.items() if (owner.service_id, owner.slot) in slots)
    return {name for name in names if name in mounted or node.id in _nodes_chosen_for_volume(snapshot, name)}


def _nodes_chosen_for_volume(snapshot: Snapshot, name: str) -> set[str]:
    """The ids of the nodes that the managers chose to hold the volume, a copy of it, or its data in a cloned stack."""
    clone = find_owning_clone(snapshot, name)
    cloned = {each.node_id for each in clone.copy.volumes if each.name == name} if clone is not None else set()
    return cloned.union(
        *map(copy_holders, (stored_volume_or_placeholder(snapshot, name), *snapshot.volumes.namesakes(name)))
    )


def _mounted_non_cache_volume_names(snapshot: Snapshot, node_id: str, tasks: Iterable[Task]) -> Iterator[str]:
    """The names of the local volumes that these tasks mount on the node, without caches (`swarm.fresh=true`)."""
    node = snapshot.nodes.get(node_id)
    by_revision: dict[str, list[Task]] = defaultdict(list)
    for task in tasks:
        by_revision[task.revision_id].append(task)
    for revision_id, replicas in by_revision.items():
        revision = snapshot.revisions.get(revision_id)
        if revision is None or node is None:
            continue
        for source in local_volume_names(snapshot, revision.spec.task, with_fresh=False):
            if "{{" in source:
                yield from (expanded(source, values_of(task, revision.spec, node.description)) for task in replicas)
            else:
                yield source


def _without_oldest_unreported(names: list[str], held: set[str]) -> GivenVolumes:
    dropped = set([name for name in names if name not in held][:-MAX_UNREPORTED])
    return GivenVolumes(names=[name for name in names if name not in dropped])
