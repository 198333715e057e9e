"""Decides when a clone or an expired stack is removed, and the steps of that removal. Pure.

A *clone* is an isolated stack that starts with the data of another stack. The clone of a rehearsal, which tries a release,
is removed when that rehearsal ends.
"""

import re

from swarm.basics.clock import seconds_of
from swarm.basics.errors import FailedPrecondition, ResourceExhausted, SwarmError
from swarm.basics.ids import IdSource
from swarm.basics.names import STACK_LABEL, is_superseded_volume
from swarm.rules.feature_levels import delays_cleanup
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.storage.writers import source_of
from swarm.specs.templates import in_slot
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.types_pb2 import NODE_STATE_DOWN, NODE_STATE_READY, Node, VolumeSpec

from orchestrator.core.queries.clones import are_clone_volumes_filled, node_short_of_disk
from orchestrator.core.queries.gaps import silence_deadline
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.store import Change, Remove, Snapshot, Update, copy_of, kinds
from orchestrator.core.store.tables import node_name, reported_volume_names
from orchestrator.features.delivery.clones.images import next_image_removals
from orchestrator.features.delivery.releases.contents import current_objects
from orchestrator.features.delivery.releases.draft import DraftTransaction
from orchestrator.features.delivery.releases.history import forget_releases
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import removals
from orchestrator.stacks.states import has_outcome


def is_due_for_removal(snapshot: Snapshot, stack: stacks.Stack, now: float) -> bool:
    if stack.removing or (stack.HasField("expires_at") and now >= seconds_of(stack.expires_at)):
        return True
    rehearsal = snapshot.releases.get(stack.copy.rehearsal_id)
    return bool(stack.copy.rehearsal_id) and (rehearsal is None or has_outcome(rehearsal))


def is_node_lost(node: Node | None, now: float) -> bool:
    """Whether the node was removed, or has been down for so long that a clone stops waiting for its volumes."""
    return node is None or (node.status.state == NODE_STATE_DOWN and not silence_deadline(node, now))


def reason_to_abandon_clone(snapshot: Snapshot, stack: stacks.Stack, now: float) -> SwarmError | None:
    """Returns an error that says why the clone must be removed early, or None if it may stay.

    A clone is removed if one of its nodes was lost before all its volumes were copied, or is running out of disk space."""
    clone = stack.copy
    if not clone.source or clone.error:
        return None
    for node_id in sorted({volume.node_id for volume in clone.volumes}):
        if is_node_lost(snapshot.nodes.get(node_id), now) and not are_clone_volumes_filled(clone):
            name = snapshot.nodes.name_of(node_id)
            return FailedPrecondition(f'the volumes of {clone.source} were not copied: node "{name}" is down')
    if delays_cleanup(snapshot.cluster) or (node := node_short_of_disk(snapshot, stack)) is None:
        return None
    return ResourceExhausted(
        f'the clone is being removed, because node "{node_name(node)}" is running out of disk space; '
        "free some space on that node, and try again"
    )


def next_removal_changes(snapshot: Snapshot, stack: stacks.Stack, now: float, ids: IdSource) -> list[Change]:
    """Returns the next transaction of a stack's removal.

    The list is empty while the stack's tasks are stopping. It is also empty at the end, when only the nodes still have
    volumes and images to delete. Raises InUse if a service still uses a network, secret or config of the stack."""
    name = stack.spec.name
    if not stack.removing:
        marked = copy_of(stack)
        marked.removing = True
        marked.volumes.extend(_owned_volume_names(snapshot, stack))
        return [Update(marked), *forget_releases(snapshot, name)]
    draft = DraftTransaction(snapshot, stacks.Release(), now, ids)
    draft.prune(Stack(name))
    return draft.changes or (
        next_image_removals(snapshot, stack) if is_removed_except_volumes_and_images(snapshot, stack) else []
    )


def is_removed_except_volumes_and_images(snapshot: Snapshot, stack: stacks.Stack) -> bool:
    """Whether the stack is being removed, and its services, networks, secrets and configs are gone."""
    return stack.removing and not removals(Stack(stack.spec.name), current_objects(snapshot))


def owns_volume(stack: stacks.Stack, spec: VolumeSpec) -> bool:
    """Whether the volume belongs to the stack, and so is removed with it.

    For a clone, the prefix `STACK_` decides, because no other stack may use that prefix. For other stacks, the volume's
    stack label decides. Some volumes have no labels on their nodes: replicas, moved volumes, and those that keep the old
    files after a restore or failover. Such a volume belongs to the stack if the stack's record lists its name."""
    name = stack.spec.name
    if not spec.name.startswith(f"{name}_"):
        return False
    if stack.HasField("copy"):
        return True
    if STACK_LABEL in spec.labels:
        return spec.labels[STACK_LABEL] == name
    original = spec.name.rpartition(".")[0] if is_superseded_volume(spec.name) else spec.name
    slots = {0, *map(int, re.findall(r"[0-9]{1,9}", original))}
    return any(in_slot(template, "", slot) == original for template in stack.volumes for slot in slots)


def _owned_volume_names(snapshot: Snapshot, stack: stacks.Stack) -> list[str]:
    specs = [each.spec for each in snapshot.table(kinds.VOLUME)]
    for service in services_of(snapshot, stack.spec.name):
        for each in volume_mounts(service.spec.task):
            specs.append(VolumeSpec(name=source_of(service.spec, each), labels=each.volume.spec.labels))
    return sorted({spec.name for spec in specs if owns_volume(stack, spec)})


def down_nodes_blocking_removal(snapshot: Snapshot, stack: stacks.Stack) -> list[Node]:
    """Returns the nodes that are not ready, and may have volumes or images of the stack.

    The stack's removal waits until these nodes are back, or are removed from the swarm."""
    planned, prefix = {volume.node_id for volume in stack.copy.volumes}, f"{stack.spec.name}_"

    def may_hold(node: Node) -> bool:
        if stack.images and seconds_of(node.status.since) > seconds_of(stack.meta.created_at):
            return True  # it was up while the stack existed
        return node.id in planned or any(name.startswith(prefix) for name in reported_volume_names(node))

    return [node for node in snapshot.nodes if node.status.state != NODE_STATE_READY and may_hold(node)]


def remove_volume_declarations(snapshot: Snapshot, stack: stacks.Stack) -> list[Change]:
    """Returns the changes that remove the managers' records of the stack's volumes, so that nodes stop replicating them."""
    return [Remove(kinds.VOLUME, each.id) for each in snapshot.table(kinds.VOLUME) if owns_volume(stack, each.spec)]
