"""Counts the tasks and free resources of a node. The scheduler updates these counts while it places tasks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from swarm.specs.ports import PortKey, port_key
from swarm.v1.types_pb2 import GenericResource, Node, Resources, Task

from orchestrator.store import Snapshot


@dataclass
class NodeTally:
    """A node with its free resources, its numbers of tasks, and its used host ports."""

    node: Node
    nano_cpus: int  # free
    memory_bytes: int  # free
    tasks: int
    by_service: dict[str, int] = field(default_factory=dict)  # live tasks
    by_revision: dict[str, int] = field(default_factory=dict)  # live tasks
    host_ports: dict[PortKey, str] = field(default_factory=dict)  # the id of the task that uses each port
    held: list[GenericResource] = field(default_factory=list)  # generic resources in use

    def free(self, kind: str, given_up: Iterable[GenericResource] = ()) -> tuple[int, list[str]]:
        """The number of free generic resources of a kind, and their ids if they have any.

        `given_up` contains resources of a stopping task, which count as free."""
        held = [each for each in self.held if each.kind == kind]
        for each in given_up:
            if each in held:
                held.remove(each)
        count, ids = 0, list[str]()
        for offer in self.node.description.resources.generic:
            if offer.kind == kind:
                taken = {id_ for each in held for id_ in each.ids}
                ids = [id_ for id_ in offer.ids if id_ not in taken]
                count = len(ids) if offer.ids else offer.count - sum(each.count for each in held)
        return count, ids

    def choose(self, wanted: Resources, given_up: Iterable[GenericResource] = ()) -> list[GenericResource] | None:
        """Chooses the generic resources for a task, one entry for each kind. None if the node lacks some."""
        chosen = []
        for kind in dict.fromkeys(each.kind for each in wanted.generic):
            alike = [each for each in wanted.generic if each.kind == kind]
            count, named = sum(each.count for each in alike), {each.wanted_id for each in alike} - {""}
            free, ids = self.free(kind, given_up)
            if count > free or not named.issubset(ids):
                return None
            ids = [*sorted(named), *(id_ for id_ in ids if id_ not in named)]
            chosen.append(GenericResource(kind=kind, count=count, ids=ids[:count]))
        return chosen

    def take(self, task: Task, wanted: Resources) -> None:
        """Adds a task that was just placed on this node."""
        self.held += task.resources
        self.nano_cpus -= wanted.nano_cpus
        self.memory_bytes -= wanted.memory_bytes
        self.tasks += 1
        self.by_service[task.service_id] = self.by_service.get(task.service_id, 0) + 1
        self.by_revision[task.revision_id] = self.by_revision.get(task.revision_id, 0) + 1
        for port in task.host_ports:
            self.host_ports[port_key(port)] = task.id


def tally(snapshot: Snapshot, node: Node) -> NodeTally:
    """Counts the tasks and free resources of one node. Stopping tasks hold their resources until they have exited."""
    resources = node.description.resources
    made = NodeTally(node, resources.nano_cpus, resources.memory_bytes, 0)
    for (revision_id, is_wanted), count in snapshot.tasks.loads(node.id).items():
        made.tasks += count * is_wanted
        revision = snapshot.revisions.get(revision_id)
        if revision is None:
            continue
        if is_wanted:
            made.by_revision[revision_id] = count
            made.by_service[revision.service_id] = made.by_service.get(revision.service_id, 0) + count
        wanted = revision.spec.task.reservations
        made.nano_cpus -= wanted.nano_cpus * count
        made.memory_bytes -= wanted.memory_bytes * count
    for task in sorted(snapshot.tasks.with_claims(node.id), key=lambda task: task.meta.created_index):
        made.held += task.resources
        for port in task.host_ports:
            made.host_ports[port_key(port)] = task.id
    return made
