"""Tracks which nodes must fetch the images of a service before a failover, and sends them `FailoverImages`. Pure.

These nodes have a copy of one of the service's volumes. `core.volumes.failover_images` has the whole rule. This module
applies it again to the services that a batch of store events may affect. A *pod* is a group of services whose tasks must
run on the same node.
"""

from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from swarm.v1.dispatcher_pb2 import FailoverImages
from swarm.v1.types_pb2 import Service

from orchestrator.core.dispatcher.assignments import wire
from orchestrator.core.dispatcher.assignments.needs import STEP
from orchestrator.core.dispatcher.assignments.wire import Fragments
from orchestrator.core.store import Kind, Snapshot, kinds
from orchestrator.core.store.faults import Faults
from orchestrator.core.volumes.failover_images import (
    failover_node_ids,
    has_failover,
    images_of_next_tasks,
    nodes_able_to_run,
    pod_services,
)
from orchestrator.core.volumes.primary_nodes import has_templated_mounts, services_that_may_use

type _ChangedIds = Mapping[Kind[Any], list[str]]


class _ImagesToFetch(NamedTuple):
    """Which nodes must fetch the images of one service in advance, and the serialized message that they get."""

    pod: frozenset[str] = frozenset()  # the ids of its services
    copy_nodes: frozenset[str] = frozenset()
    receivers: frozenset[str] = frozenset()
    fragment: bytes = b""


class FailoverImageTracker:
    """Tracks which nodes must fetch which images in advance, to be ready for a failover. Update it with `apply`."""

    def __init__(self, faults: Faults) -> None:
        self._faults = faults
        self._volumes: dict[str, str] = {}  # id → name, of those with `failover`
        self._records: dict[str, _ImagesToFetch] = {}  # by the id of the service

    def assignments_of(self, node_id: str) -> list[bytes]:
        """The serialized `FailoverImages` of all services whose images this node must fetch in advance."""
        return [record.fragment for record in self._records.values() if node_id in record.receivers]

    def apply(self, snapshot: Snapshot, touched: _ChangedIds) -> dict[str, Fragments]:
        """Updates the records for the `touched` objects, which may have changed. Returns the changes for each node."""
        service_ids = set(self._update_failover_volumes(snapshot, touched))
        if self._volumes or self._records:
            service_ids.update(self._affected_services(snapshot, touched))
        sent: dict[str, Fragments] = {}
        for service_id in sorted(self._with_services_of_same_pods(snapshot, service_ids)):
            old = new = self._records.pop(service_id, _ImagesToFetch())
            with self._faults.guard(STEP, kinds.SERVICE, service_id):
                new = _images_to_fetch_for(snapshot, snapshot.services.get(service_id))
            if new.copy_nodes:
                self._records[service_id] = new
            key = wire.generic_object_key(FailoverImages, service_id)
            for node_id in old.receivers - new.receivers:
                sent.setdefault(node_id, {})[key] = wire.removal_fragment(key)
            for node_id in new.receivers - old.receivers if new.fragment == old.fragment else new.receivers:
                sent.setdefault(node_id, {})[key] = new.fragment
        return sent

    def _update_failover_volumes(self, snapshot: Snapshot, touched: _ChangedIds) -> Iterator[str]:
        """Records which of the changed volumes have `failover`.

        Yields the ids of the services that may use a changed volume which has or had that setting."""
        for volume_id in touched.get(kinds.VOLUME, ()):
            name, volume = self._volumes.pop(volume_id, ""), snapshot.volumes.get(volume_id)
            if volume is not None and has_failover(volume):
                name = self._volumes[volume_id] = volume.spec.name
            if name:
                yield from (service.id for service in services_that_may_use(snapshot, name))

    def _affected_services(self, snapshot: Snapshot, touched: _ChangedIds) -> Iterator[str]:
        yield from touched.get(kinds.SERVICE, ())
        yield from touched.get(kinds.SERVICE_LOGINS, ())
        tasks = filter(None, map(snapshot.tasks.get, touched.get(kinds.TASK, ())))
        for service in filter(None, map(snapshot.services.get, {task.service_id for task in tasks})):
            if service.id in self._records or has_templated_mounts(service.spec.task):
                yield service.id
        if kinds.TEAM in touched:
            yield from self._records
        if node_ids := set(touched.get(kinds.NODE, ())):
            yield from (id_ for id_, record in self._records.items() if not node_ids.isdisjoint(record.copy_nodes))

    def _with_services_of_same_pods(self, snapshot: Snapshot, service_ids: set[str]) -> set[str]:
        """Adds the services that share a pod with one of these, or did so before."""
        services = filter(None, map(snapshot.services.get, service_ids))
        present = (each.id for service in services for each in pod_services(snapshot, service))
        return service_ids.union(present, *(self._records[id_].pod for id_ in service_ids & self._records.keys()))


def _images_to_fetch_for(snapshot: Snapshot, service: Service | None) -> _ImagesToFetch:
    if service is None or not (node_ids := failover_node_ids(snapshot, service)):
        return _ImagesToFetch()
    team, logins = snapshot.teams.owner_of(service.spec.name), snapshot.table(kinds.SERVICE_LOGINS).get(service.id)
    message = FailoverImages(
        id=service.id,
        images=images_of_next_tasks(snapshot, service),
        team_id=team.id if team else "",
        logins=logins.logins if logins else (),
    )
    return _ImagesToFetch(
        pod=frozenset(each.id for each in pod_services(snapshot, service)),
        copy_nodes=frozenset(node_ids),
        receivers=frozenset(nodes_able_to_run(snapshot, service, node_ids)),
        fragment=wire.generic_object_fragment(message, memory_only=True),
    )
