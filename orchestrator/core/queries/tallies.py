"""Counts the tasks and free resources of a node, its *tally*. The scheduler updates these counts while it places tasks.

A service *avoids* another one if a placement rule keeps them on different nodes (anti-affinity).
"""

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field

from swarm.specs.containers.cdi import offer_for
from swarm.specs.networking.ports import PortKey, port_keys
from swarm.v1.types_pb2 import Avoidance, GenericResource, Node, Resources, Task

from orchestrator.core.queries.claims import SlotResourceClaim, claim_sort_key, resource_claims_on_node
from orchestrator.core.queries.priority import has_low_priority
from orchestrator.core.store import Snapshot


@dataclass
class NodeTally:
    """A node with its free resources, its numbers of tasks, and its used host ports."""

    node: Node
    nano_cpus: int  # free
    memory_bytes: int  # free; negative if tasks use the reserve of the host
    tasks: int
    by_service: dict[str, int] = field(default_factory=dict)  # live tasks
    by_revision: dict[str, int] = field(default_factory=dict)  # live tasks
    host_ports: dict[PortKey, str] = field(default_factory=dict)  # the id of the task that uses each port
    held: list[GenericResource] = field(default_factory=list)  # generic resources in use
    # The next two include stopping tasks.
    services: set[str] = field(default_factory=set)  # by name
    avoided: dict[str, set[tuple[str, bool]]] = field(default_factory=dict)  # name → who avoids it, and `preferred`

    def conflicting_services(self, service: str, avoid: Iterable[Avoidance], *, preferred: bool = False) -> list[str]:
        """The services on this node that `service` avoids, or that avoid it.

        Only the strict rules are checked, or only the preferences if `preferred` is set."""
        names = {each.service for each in avoid if each.preferred == preferred and each.service in self.services}
        names.update(name for name, is_preferred in self.avoided.get(service, ()) if is_preferred == preferred)
        return sorted(names)

    def add_service(self, service: str, avoid: Iterable[Avoidance]) -> None:
        self.services.add(service)
        for each in avoid:
            self.avoided.setdefault(each.service, set()).add((service, each.preferred))

    def offered_generic_resources(self, kind: str) -> GenericResource:
        """The node's generic resources of this kind, such as its GPUs, whether or not they are in use."""
        return offer_for(kind, self.node.description.resources.generic)

    def free_generic_resources(self, kind: str, given_up: Iterable[GenericResource] = ()) -> tuple[int, list[str]]:
        """The number of free generic resources of a kind, and their ids if they have any.

        The result also includes `given_up`, the resources that a stopping task is about to release."""
        held = [each for each in self.held if each.kind == kind and each.count]
        for each in given_up:
            if each in held:
                held.remove(each)
        offer, taken = self.offered_generic_resources(kind), {id_ for each in held for id_ in each.ids}
        ids = [id_ for id_ in offer.ids if id_ not in taken]
        return len(ids) if offer.ids else offer.count - sum(each.count for each in held), ids

    def choose_generic_resources(
        self, wanted: Resources, given_up: Iterable[GenericResource] = ()
    ) -> list[GenericResource] | None:
        """Chooses which of the node's generic resources, such as GPUs, a task gets. None if too few are free.

        Nothing is reserved. `given_up`, which a stopping task is about to release, may be chosen too."""
        chosen = []
        for each in wanted.shared:
            offer = self.offered_generic_resources(each.kind)
            ids = [each.wanted_id] if each.wanted_id else self._least_used_first(offer.kind, offer.ids)[: each.count]
            if len(ids) < each.count or not {*offer.ids, *offer.aliases}.issuperset(ids):
                return None
            chosen.append(GenericResource(kind=offer.kind, ids=ids))
        for kind in dict.fromkeys(self.offered_generic_resources(each.kind).kind for each in wanted.generic):
            alike = [each for each in wanted.generic if self.offered_generic_resources(each.kind).kind == kind]
            count, named = sum(each.count for each in alike), {each.wanted_id for each in alike} - {""}
            free, ids = self.free_generic_resources(kind, given_up)
            if count > free or not named.issubset(ids):
                return None
            ids = [*sorted(named), *(id_ for id_ in self._least_used_first(kind, ids) if id_ not in named)]
            chosen.append(GenericResource(kind=kind, count=count, ids=ids[:count]))
        return chosen

    def _least_used_first(self, kind: str, ids: Iterable[str]) -> list[str]:
        """Sorts the ids of a generic resource by the number of tasks that use each."""
        users = Counter(id_ for each in self.held if each.kind == kind for id_ in each.ids)
        return sorted(ids, key=users.__getitem__)

    def add_task(self, task: Task, wanted: Resources, avoid: Iterable[Avoidance]) -> None:
        """Counts a task that was just placed on this node, and subtracts its reservations `wanted` from the free resources."""
        self.add_service(task.service_name, avoid)
        self.held += task.resources
        self.nano_cpus -= wanted.nano_cpus
        self.memory_bytes -= wanted.memory_bytes
        self.tasks += 1
        self.by_service[task.service_id] = self.by_service.get(task.service_id, 0) + 1
        self.by_revision[task.revision_id] = self.by_revision.get(task.revision_id, 0) + 1
        self.host_ports |= dict.fromkeys(port_keys(task.host_ports), task.id)

    def reserve_claim(self, claim: SlotResourceClaim) -> list[GenericResource] | None:
        """Reserves the resources and ports that a slot keeps for its next task, and returns the generic resources.

        Returns None, and reserves nothing, if other tasks have taken them meanwhile."""
        wanted, memory = claim.resources, max(0, self.memory_bytes + self.node.description.memory_reserve_bytes)
        fits = wanted.nano_cpus <= self.nano_cpus and wanted.memory_bytes <= memory
        if (
            not fits
            or not self.host_ports.keys().isdisjoint(claim.ports)
            or (devices := self.choose_generic_resources(wanted)) is None
        ):
            return None
        self.held += devices
        self.nano_cpus -= wanted.nano_cpus
        self.memory_bytes -= wanted.memory_bytes
        self.host_ports |= dict.fromkeys(claim.ports, claim.task.id)
        return devices

    def release_claim(self, claim: SlotResourceClaim, devices: Iterable[GenericResource]) -> None:
        """Frees the resources and ports that `reserve_claim` has reserved for a slot's next task."""
        for each in devices:
            self.held.remove(each)
        self.nano_cpus += claim.resources.nano_cpus
        self.memory_bytes += claim.resources.memory_bytes
        for port in claim.ports:
            self.host_ports.pop(port, None)


def tally_node(snapshot: Snapshot, node: Node, without: str = "") -> NodeTally:
    """Counts the tasks and free resources of one node.

    A stopping task holds its resources until it has exited. They may then stay reserved for the task that replaces it
    (`claims`). `without` is the id of a service's revision, whose tasks' resources and ports are treated as free. So are
    the CPU and memory reservations of tasks with low priority (see `scheduler.preemption`)."""
    resources = node.description.resources
    made = NodeTally(node, resources.nano_cpus, resources.memory_bytes - node.description.memory_reserve_bytes, 0)
    for (revision_id, is_wanted), count in snapshot.tasks.count_resource_holders_by_revision(node.id).items():
        made.tasks += count * is_wanted
        revision = snapshot.revisions.get(revision_id)
        if revision is None or revision_id == without:
            continue
        made.add_service(revision.spec.name, revision.spec.task.placement.avoid)
        if is_wanted:
            made.by_revision[revision_id] = count
            made.by_service[revision.service_id] = made.by_service.get(revision.service_id, 0) + count
        wanted = revision.spec.task.reservations
        if (wanted.nano_cpus or wanted.memory_bytes) and not has_low_priority(snapshot, revision.spec.name):
            made.nano_cpus -= wanted.nano_cpus * count
            made.memory_bytes -= wanted.memory_bytes * count
    for task in sorted(
        snapshot.tasks.with_ports_or_generic_resources(node.id), key=lambda task: task.meta.created_index
    ):
        if task.revision_id == without:
            continue
        made.held += task.resources
        made.host_ports |= dict.fromkeys(port_keys(task.host_ports), task.id)
    for claim in sorted(resource_claims_on_node(snapshot, node.id), key=claim_sort_key):
        if claim.task.revision_id != without:
            made.reserve_claim(claim)
    return made
