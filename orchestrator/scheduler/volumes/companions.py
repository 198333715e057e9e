"""Finds the services that share volumes. Each node has its own volumes, so such services see the same files only if they run on
one node."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from swarm.clock import seconds_of
from swarm.v1.types_pb2 import ServiceRevision, TaskSpec

from orchestrator.scheduler.nodes import NodeTally
from orchestrator.scheduler.volumes.primaries import local_volumes
from orchestrator.store import Snapshot
from orchestrator.store.states import is_live


class Companions(NamedTuple):
    """The other services that use the volumes of a service."""

    services: frozenset[str] = frozenset()
    last_node: str = ""  # where one of them ran last, if none runs now; for example a job that prepares the data

    def are_on(self, found: NodeTally) -> bool:
        return found.node.id == self.last_node or any(found.by_service.get(service) for service in self.services)


def companions(snapshot: Snapshot, revisions: Iterable[ServiceRevision]) -> Mapping[str, Companions]:
    """By the ids of the revisions."""
    wanted = [(revision, set(_shared_names(snapshot, revision.spec.task))) for revision in revisions]
    users: dict[str, set[str]] = {}
    if any(names for _, names in wanted):  # most services have no volumes
        for service in snapshot.services:
            for name in _shared_names(snapshot, service.spec.task):
                users.setdefault(name, set()).add(service.id)
    found = {}
    for revision, names in wanted:
        others = frozenset[str]().union(*(users.get(name, ()) for name in names)) - {revision.service_id}
        found[revision.id] = Companions(others, _last_node(snapshot, others))
    return found


def _last_node(snapshot: Snapshot, services: Iterable[str]) -> str:
    tasks = [task for service in services for task in snapshot.tasks.of_service(service)]
    ran = [task for task in tasks if task.status.HasField("running_since")]
    if not ran or any(map(is_live, tasks)):
        return ""
    return max(ran, key=lambda task: seconds_of(task.status.running_since)).node_id


def _shared_names(snapshot: Snapshot, task: TaskSpec) -> Iterator[str]:
    """The names of the task's local volumes. A name with placeholders differs from task to task."""
    return (name for name in local_volumes(snapshot, task) if "{{" not in name)
