"""Finds the clone that a name belongs to, says where its tasks may connect, and whether its disks run short.

A *clone* is an isolated stack that began with the data of another one, its *original*. The store calls it `copy`.
"""

from swarm.basics.clock import seconds_of
from swarm.basics.names import DISK_FILLING, DISK_FULL, STACK_LABEL
from swarm.specs.teams.egress import is_open, parse_destination
from swarm.v1.stacks_pb2 import Stack, StackCopy
from swarm.v1.types_pb2 import NODE_STATE_READY, Egress, Node

from orchestrator.core.store import kinds
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.states import is_ended


def stored_stack_or_empty(snapshot: Snapshot, name: str) -> Stack:
    """The stored stack of this name, or an empty one."""
    return snapshot.table(kinds.STACK).by_name(name) or Stack()


def find_owning_clone(snapshot: Snapshot, name: str) -> Stack | None:
    """The cloned stack to which the service, volume or other object of this name belongs. None if it is in no clone.

    A clone owns all names that begin with `STACK_`. So no change of a label takes a service out of it.
    """
    starts = (name[:end] for end, character in enumerate(name) if character == "_")
    found = (snapshot.table(kinds.STACK).by_name(start) for start in starts)
    return next((stack for stack in found if stack is not None and stack.HasField("copy")), None)


def original_domains(snapshot: Snapshot, clone: Stack) -> set[str]:
    """The domains of the stack from which this clone was made."""
    specs = (each.spec for each in snapshot.services.routed() if each.spec.labels.get(STACK_LABEL) == clone.copy.source)
    return {route.domain for spec in specs for route in spec.routes}


def are_clone_volumes_filled(clone: StackCopy) -> bool:
    """Whether all volumes of the clone have received the original's data."""
    return all(volume.is_filled for volume in clone.volumes)


def node_short_of_disk(snapshot: Snapshot, stack: Stack) -> Node | None:
    """A node that has volumes or tasks of this clone, and is short of disk space. None if the stack is no clone."""
    if not stack.copy.source:
        return None
    used = {volume.node_id for volume in stack.copy.volumes}
    for node in snapshot.nodes:
        if _is_disk_full_or_filling_since_clone(node, stack):
            running = (task.service_name for task in snapshot.tasks.on_node(node.id) if not is_ended(task))
            if node.id in used or any(each.startswith(f"{stack.spec.name}_") for each in running):
                return node
    return None


def _is_disk_full_or_filling_since_clone(node: Node, stack: Stack) -> bool:
    """Whether the node's disk is full, or began to run short after the clone `stack` was created."""
    made_at = seconds_of(stack.meta.created_at)
    return node.status.state == NODE_STATE_READY and any(
        each.kind == DISK_FULL or (each.kind == DISK_FILLING and seconds_of(each.since) > made_at)
        for each in node.description.problems
    )


def deny_all_egress() -> Egress:
    """The egress rules that block all outgoing connections, also those to the swarm's published ports."""
    return Egress(denied=["0.0.0.0/0"], closes_published=True)


def clone_egress(clone: StackCopy, of_team: Egress) -> Egress:
    """The egress rules of a clone: they allow only the destinations in `clone.egress` that its team's rules allow too."""
    egress = deny_all_egress()
    for text in clone.egress:
        subnet, port = parse_destination(text)
        if subnet is not None and is_open(of_team, subnet, port):
            egress.allowed.append(text)
    return egress
