"""Finds the node where a task's data is.

A slot that has run with a named volume must stay on that node, because the volume exists only there. That does not hold
for a *cache*: the label `swarm.fresh=true` says that an empty volume elsewhere will do. Nor does it hold for volumes
with options, such as NFS. The module `directories` says which host directories keep a slot on its node. A task without
such a volume or directory only prefers the node where its slot ran last.

Nodes report their volumes. So a new slot finds a volume that a removed service left, or that a user restored.
They also report volumes whose files are gone, as after a change of the disk. Tasks that use those wait.

A volume's *primary node* (`Volume.home`) is the only node whose files of that volume tasks may use.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.volumes import is_directory, volume_mounts
from swarm.specs.templates import expanded, in_slot, is_for_slot, values_of
from swarm.v1.types_pb2 import (
    NODE_STATE_READY,
    TASK_STATE_ASSIGNED,
    Node,
    NodeDescription,
    Service,
    ServiceSpec,
    SlotData,
    Task,
    TaskSpec,
    Volume,
)

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.node_filters import requirements_of_spec
from orchestrator.core.queries.replica_volumes import VolumeSharing, volume_sharing_of
from orchestrator.core.queries.volumes import declaration_of, mount_pins_tasks
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.states import has_run, is_confirmed_stopped
from orchestrator.core.volumes.contents import (
    contents_conflict_on_node,
    trusted_nodes_reporting_volume,
    untrusted_node_ids,
)
from orchestrator.core.volumes.directories import directories_pinning_task
from orchestrator.core.volumes.slot_data import data_of_slot, tasks_of_slot
from orchestrator.core.volumes.writers import mounted_volume_names_of_slot


class SlotNode(NamedTuple):
    """The node with a slot's data, or else the node where the slot ran last."""

    node_id: str
    volume: str = ""  # the volume that keeps the slot on the node
    directory: str = ""  # or else the directory that does

    @property
    def data(self) -> SlotData | None:
        """The volume or host directory that keeps the slot on the node. None if the slot only prefers the node."""
        kind = SlotData.KIND_VOLUME if self.volume else SlotData.KIND_DIRECTORY
        name = self.volume or self.directory
        return SlotData(kind=kind, name=name, node_id=self.node_id) if name else None


def local_volume_names(snapshot: Snapshot, task: TaskSpec, *, with_fresh: bool = True) -> Iterator[str]:
    """The names of the task's volumes that exist only on one node, with their placeholders unexpanded.

    If `with_fresh` is true, the result includes caches, whose tasks may start empty on another node."""
    for mount in volume_mounts(task):
        declared = declaration_of(snapshot, mount)
        if (
            is_directory(mount.volume.spec, declared.spec)
            if with_fresh
            else mount_pins_tasks(snapshot, mount, declared)
        ):
            yield mount.source


def volume_locations_of_slot(snapshot: Snapshot, task: Task, spec: TaskSpec) -> list[SlotData]:
    """On which node the task's slot has each local volume of `spec`, the most recently used first. Caches are left out.

    An entry may name a removed node, or no node if a user has let the slot start without that volume."""
    names = {
        in_slot(each, task.service_name, task.slot) for each in local_volume_names(snapshot, spec, with_fresh=False)
    }
    found = reversed(data_of_slot(snapshot, task)) if names else ()
    return [each for each in found if each.kind == SlotData.KIND_VOLUME and each.name in names]


def find_slot_node(snapshot: Snapshot, task: Task, spec: TaskSpec) -> SlotNode | None:
    """The node of the swarm that has the data of a task's slot, or else where the slot ran last. None if any node will do."""
    known = volume_locations_of_slot(snapshot, task, spec)
    if used := next((each for each in known if each.node_id in snapshot.nodes), None):
        return SlotNode(used.node_id, used.name)
    if directory := next(
        (each for each in directories_pinning_task(snapshot, task) if each.data.node_id in snapshot.nodes), None
    ):
        return SlotNode(directory.data.node_id, directory=directory.data.name)
    if task.slot and not task.node_id:
        names, sources = {each.name for each in known}, local_volume_names(snapshot, spec, with_fresh=False)
        new = [each for each in sources if in_slot(each, task.service_name, task.slot) not in names]
        for source in new:
            if left := _node_with_unclaimed_volume(snapshot, task, spec, source):
                return left
        if cloned := _node_with_cloned_volume(snapshot, task, spec, new):
            return cloned
    ran = [other for other in tasks_of_slot(snapshot, task) if has_run(other) and other.node_id in snapshot.nodes]
    return SlotNode(ran[-1].node_id) if ran else None


def _node_with_cloned_volume(snapshot: Snapshot, task: Task, spec: TaskSpec, sources: Sequence[str]) -> SlotNode | None:
    """The node to which one of the volumes in `sources` was cloned, if the task belongs to a cloned stack.

    On any other node, the task would find an empty volume. None if the task's placement rules exclude that node."""
    stack = find_owning_clone(snapshot, task.service_name) if sources else None
    if stack is None or (spec.placement.max_replicas_per_node and task.slot > spec.placement.max_replicas_per_node):
        return None
    for volume in stack.copy.volumes:
        node = snapshot.nodes.get(volume.node_id)
        if (
            volume.name in sources
            and node
            and all(each.allows(node) for each in requirements_of_spec(spec).constraints)
        ):
            return SlotNode(node.id, volume.name)
    return None


def _node_with_unclaimed_volume(snapshot: Snapshot, task: Task, spec: TaskSpec, source: str) -> SlotNode | None:
    """A node that has the volume although no service uses it there. Slot 1 gets the best such node, slot 2 the next.

    A node is better if, in this order: it meets the constraints, the managers trust its reports, its volume is up to
    date, the volume has files, a task has used it, and it was used more recently. So untrusted nodes only get slots
    that would otherwise start empty."""
    service = snapshot.services.get(task.service_id)
    name = expanded(source, values_of(task, service.spec if service else ServiceSpec(), NodeDescription()))
    place, holders = 0 if is_for_slot(source) else task.slot - 1, snapshot.nodes.with_volume(name)
    if place >= len(holders):
        return None
    constraints, ignored = requirements_of_spec(spec).constraints, untrusted_node_ids(snapshot, name)
    outdated = {node.id for node in holders if contents_conflict_on_node(snapshot, name, node)}

    def rank(node: Node) -> tuple[bool, bool, bool, bool, bool, int, str]:
        used = next(used for used in node.description.used_volumes if used.name == name)
        is_allowed = all(each.allows(node) for each in constraints)
        return (
            is_allowed,
            node.id not in ignored,
            node.id not in outdated,
            not used.empty,
            not used.by_hand,
            used.used_at.ToNanoseconds(),
            node.id,
        )

    ranked = sorted(holders, key=rank, reverse=True)
    # Another replica of a database may have taken the volume of this rank, also one that the service no longer has.
    has_siblings = any(slot != task.slot for slot, _ in snapshot.tasks.slots(task.service_id))
    is_exclusive = (
        service is not None and has_siblings and volume_sharing_of(snapshot, service) is VolumeSharing.EXCLUSIVE
    )
    others = sorted(ranked, key=lambda node: is_volume_empty_on_node(snapshot, node, name)) if is_exclusive else ()
    free = (node for node in (ranked[place], *others) if not is_used_by_other_slot(snapshot, task, source, node.id))
    return next((SlotNode(node.id, name) for node in free), None)


def is_used_by_other_slot(snapshot: Snapshot, task: Task, source: str, node_id: str) -> bool:
    """Whether a task of another slot or service has run with this volume on the node.

    `source` is the volume's name in the spec. Always false if that name has placeholders."""
    if "{{" in source:
        return False
    for other in snapshot.tasks.on_node(node_id):
        revision, owner = snapshot.revisions.get(other.revision_id), snapshot.services.get(other.service_id)
        is_other = (other.service_id, other.slot) != (task.service_id, task.slot)
        counts = is_other and owner is not None and not owner.removing and has_run(other)
        if counts and revision is not None and source in local_volume_names(snapshot, revision.spec.task):
            return True
    return False


def slot_may_have_data_on(snapshot: Snapshot, task: Task, spec: TaskSpec, slot_node: SlotNode) -> bool:
    """Whether the task's slot may have files on `slot_node` that it would lack on another node.

    A volume on a node that is not ready is assumed to have files, because the node may not have reported them."""
    node = snapshot.nodes[slot_node.node_id]
    if slot_node.data is None:
        return False
    if node.status.state != NODE_STATE_READY or any(directories_pinning_task(snapshot, task)):
        return True
    known = [each for each in volume_locations_of_slot(snapshot, task, spec) if each.node_id == node.id]
    names = {slot_node.volume, *(each.name for each in known)}
    return not all(each.task_id for each in known) or not all(
        is_volume_empty_on_node(snapshot, node, name) for name in names
    )


def is_volume_empty_on_node(snapshot: Snapshot, node: Node, name: str) -> bool:
    """Whether the node reports the volume as empty, and no task may have written to it since."""
    used = next((each for each in node.description.used_volumes if each.name == name), None)
    if used is None or not used.empty:
        return False
    return not _may_have_been_written_since(snapshot, node, name, seconds_of(used.used_at))


def is_new_and_empty(snapshot: Snapshot, volume: Volume) -> bool:
    """Whether the volume had no files when it got its primary node, and no task or restore has created it there since."""
    home, name = volume.home, volume.spec.name
    node = snapshot.nodes.get(home.node_id)
    if node is None or home.filled or not home.HasField("contents_at") or home.contents_at.ToNanoseconds():
        return False
    was_restored = name in node.given.names  # the node's report may be on its way
    return not was_restored and not _may_have_been_written_since(snapshot, node, name, 0.0)


def _may_have_been_written_since(snapshot: Snapshot, node: Node, name: str, since: float) -> bool:
    for task in snapshot.tasks.on_node(node.id):
        is_active = task.status.state >= TASK_STATE_ASSIGNED and not is_confirmed_stopped(task)
        may_have_written = is_active or seconds_of(task.status.running_since) > since
        revision = snapshot.revisions.get(task.revision_id) if may_have_written else None
        if revision is not None and name in mounted_volume_names_of_slot(
            revision.spec.task, task.service_name, task.slot
        ):
            return True
    return False


def uses_volume_in_single_slot(service: Service, name: str) -> bool:
    """Whether the service uses the volume of this name in a single slot."""
    mounts = service.spec.task.container.mounts
    return service.spec.mode.HasField("replicated") and (
        most_replicas(service.spec) <= 1
        or (any(is_for_slot(each.source) for each in mounts) and all(each.source != name for each in mounts))
    )


def nodes_last_using_volume(snapshot: Snapshot, service: Service, name: str) -> set[str]:
    """The ids of the nodes where the service's tasks last used the volume. Only its primary node, if it has one."""
    volume = snapshot.table(kinds.VOLUME).by_name(name)
    if volume is not None and volume.home.node_id:
        return {volume.home.node_id}
    found = set()
    for _, tasks in snapshot.tasks.slots(service.id):
        slot_node = find_slot_node(snapshot, tasks[-1], service.spec.task)
        names = [
            in_slot(each, service.spec.name, tasks[-1].slot) for each in local_volume_names(snapshot, service.spec.task)
        ]
        if slot_node is not None and slot_node.volume and name in names:
            holders = {node.id for node in trusted_nodes_reporting_volume(snapshot, name)}
            # The slot may have continued with its other volumes, or wait for that.
            found |= holders if len(holders) == 1 and slot_node.volume != name else {slot_node.node_id}
    return found
