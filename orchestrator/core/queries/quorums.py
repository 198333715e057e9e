"""Finds the members of a quorum, and says which are healthy.

The label `swarm.quorum` declares that tasks replicate each other. They form a *quorum*: a cluster, such as etcd,
that needs a majority. Its *members* are the slots (replicas) of all services with the same name in that label.
A slot stays a member while it has no running task, because the other members still count it.

Without the label, the managers protect no majority, and never group several services. But if a service has a volume for
each slot, its replicas are each other's *peers*. Like members, peers are kept on different nodes when one of them is
moved, and a drain moves them one after another.
"""

from collections.abc import Iterator, Sequence
from itertools import count, filterfalse, islice
from typing import NamedTuple

from swarm.basics.names import task_name
from swarm.specs.scheduling.declarations import Quorum, quorum_of
from swarm.specs.scheduling.modes import current_replicas, is_job, mode_name
from swarm.specs.storage.volumes import volume_mounts
from swarm.specs.templates import is_for_slot
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, NODE_STATE_DOWN, TASK_STATE_ASSIGNED, Service, Task

from orchestrator.core.queries.pods import main_service_of
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.store.states import has_run, is_live, is_serving, is_wanted
from orchestrator.core.store.task_table import SlotKey, slot_key

type MemberId = tuple[str, SlotKey]  # the id of the service, and the slot


class QuorumMember(NamedTuple):
    """One slot of a service whose tasks replicate each other, such as one server of an etcd cluster."""

    service: Service
    key: SlotKey
    tasks: tuple[Task, ...] = ()  # all of the slot, oldest first
    serving: Task | None = None  # its healthy task on a node that is up

    @property
    def id(self) -> MemberId:
        return self.service.id, self.key

    @property
    def is_healthy(self) -> bool:
        return self.serving is not None

    @property
    def slot(self) -> int:
        """The number of the member's slot, or 0 in a global service."""
        return self.key if isinstance(self.key, int) else 0

    @property
    def name(self) -> str:
        return task_name(self.service.spec.name, self.slot, str(self.key))

    @property
    def node_id(self) -> str:
        """The id of the node on which the member runs, or ran last. Empty if it never had a node."""
        placed = (task for task in self.tasks if is_live(task) and task.status.state >= TASK_STATE_ASSIGNED)
        task = self.serving or next(placed, None) or next(filter(has_run, reversed(self.tasks)), None)
        return "" if task is None else task.node_id


def majority_of(members: int) -> int:
    return members // 2 + 1


def has_majority(members: Sequence[QuorumMember]) -> bool:
    return sum(each.is_healthy for each in members) >= majority_of(len(members))


def leaves_enough_members(members: int, healthy: int) -> bool:
    """Whether planned work, such as an update, may go on if it leaves only `healthy` of the `members` healthy.

    A majority must stay healthy. But one member may always be down, or a quorum of one or two could never change."""
    return healthy >= min(majority_of(members), members - 1)


def member_id(task: Task) -> MemberId:
    return task.service_id, slot_key(task)


def forms_quorum(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service's tasks are members of a quorum."""
    return quorum_of(service.spec) is not None and _can_tasks_be_quorum_members(snapshot, service)


def services_replicating_data_of(snapshot: Snapshot, service: Service) -> list[Service]:
    """The services whose tasks replicate this service's data. Empty for most services.

    These are the services of its quorum. Without a quorum, it is the service itself if it has a volume for each
    slot."""
    if quorum := quorum_of(service.spec):
        return services_of_quorum(snapshot, quorum) if _can_tasks_be_quorum_members(snapshot, service) else []
    has_own_data = any(is_for_slot(mount.source) for mount in volume_mounts(service.spec.task))
    return [service] if has_own_data and _can_tasks_be_quorum_members(snapshot, service) else []


def _can_tasks_be_quorum_members(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service's tasks can be members of a quorum. Those of jobs, pods' sidecars and removed services cannot."""
    return not service.removing and not is_job(service.spec) and main_service_of(snapshot, service.id) is None


def all_quorums(snapshot: Snapshot) -> list[Quorum]:
    return sorted({quorum for service in snapshot.services if (quorum := quorum_of(service.spec))})


def services_of_quorum(snapshot: Snapshot, quorum: Quorum) -> list[Service]:
    """The services whose tasks are members of the quorum, sorted by name. Jobs and pods' sidecars are left out."""
    found = (each for each in snapshot.services.in_quorum(quorum) if _can_tasks_be_quorum_members(snapshot, each))
    return sorted(found, key=lambda each: each.spec.name)


def members_of_quorum(snapshot: Snapshot, quorum: Quorum) -> list[QuorumMember]:
    """The quorum's members, sorted by service. The slots of a stopped service are included, and are not healthy."""
    return [
        member
        for service in services_of_quorum(snapshot, quorum)
        for member in quorum_members_in_service(snapshot, service)
    ]


def quorum_members_in_service(snapshot: Snapshot, service: Service) -> Iterator[QuorumMember]:
    """Yields a `QuorumMember` for each slot of the service, also for slots that have no task yet."""
    slots = dict(snapshot.tasks.slots(service.id))
    keys = [key for key, tasks in slots.items() if _slot_belongs_to_service(snapshot, service, tasks)]
    if mode_name(service.spec) == "replicated":
        missing = filterfalse(set(keys).__contains__, count(1))
        keys += list(islice(missing, max(0, current_replicas(service) - len(keys))))
    for key in keys:
        tasks = tuple(task for task in slots.get(key, ()) if not task.canary)
        yield QuorumMember(
            service, key, tasks, next((task for task in tasks if _is_healthy_on_live_node(snapshot, task)), None)
        )


def _slot_belongs_to_service(snapshot: Snapshot, service: Service, tasks: Sequence[Task]) -> bool:
    """Whether the slot with these tasks still belongs to the service.

    A global service also keeps the slot of a drained node, and all slots while it is stopped."""
    if any(is_wanted(task) and not task.canary for task in tasks):
        return True
    node = None if tasks[0].slot else snapshot.nodes.get(tasks[0].node_id)
    return node is not None and (service.stopped or node.spec.availability == AVAILABILITY_DRAIN)


def _is_healthy_on_live_node(snapshot: Snapshot, task: Task) -> bool:
    node = snapshot.nodes.get(task.node_id)
    return is_serving(task) and node is not None and node.status.state != NODE_STATE_DOWN
