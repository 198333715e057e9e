"""Adds to a response the objects to which it refers, so that the caller needs no further calls. Pure."""

from collections.abc import Iterable
from typing import Any

from swarm.rpc.channels import MAX_MESSAGE_BYTES
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import RaftMemberInfo, Related

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.store import Snapshot
from orchestrator.core.store.objects import StoreObject
from orchestrator.core.store.tables import Table

MAX_BYTES = MAX_MESSAGE_BYTES - (64 << 10)  # a response may get some more fields


def attach(response: Any, related: Related) -> None:
    """Adds the related objects to a response, unless it would become too large.

    The caller then asks for the objects itself."""
    if response.ByteSize() + related.ByteSize() <= MAX_BYTES:
        response.related.CopyFrom(related)


def of_nodes(snapshot: Snapshot, members: Iterable[RaftMemberInfo] = ()) -> Related:
    related = Related(members=members)
    related.cluster.ca.certificate_pem = require_cluster(snapshot).ca.certificate_pem
    return related


def of_service(snapshot: Snapshot, service: types.Service) -> Related:
    ids = [*(ip.network_id for ip in service.virtual_ips), *(one.network for one in service.spec.task.networks)]
    earlier = [service.previous_revision_id, service.previous_spec.revision_id]
    return Related(networks=_found(snapshot.networks, ids), revisions=_found(snapshot.revisions, earlier))


def of_services(snapshot: Snapshot, services: Iterable[types.Service]) -> Related:
    return Related(networks=_found(snapshot.networks, (ip.network_id for each in services for ip in each.virtual_ips)))


def of_tasks(snapshot: Snapshot, tasks: Iterable[types.Task]) -> Related:
    tasks = list(tasks)
    services = _found(snapshot.services, (task.service_id for task in tasks))
    earlier = {task.revision_id for task in tasks} - {service.revision_id for service in services}
    return Related(
        services=services,
        revisions=_found(snapshot.revisions, earlier),
        networks=_found(snapshot.networks, (one.network_id for task in tasks for one in task.attachments)),
    )


def _found[ObjectT: StoreObject](table: Table[ObjectT], ids: Iterable[str]) -> list[ObjectT]:
    return [each for each in map(table.get, sorted(set(ids))) if each is not None]
