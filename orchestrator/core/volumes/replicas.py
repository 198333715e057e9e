"""Keeps replicas that share their volumes on one node, and keeps the replicas of a database on separate nodes.

`queries.replica_volumes` says whether a service's replicas share their volumes, or each need their own.
"""

from collections.abc import Iterable

from swarm.v1.types_pb2 import Node, Service, Task

from orchestrator.core.queries.replica_volumes import (
    VolumeSharing,
    may_have_several_tasks,
    volume_sharing_of,
    volumes_keeping_replicas_apart,
)
from orchestrator.core.queries.roles import is_database
from orchestrator.core.store import Snapshot
from orchestrator.core.store.decisions import Waiting
from orchestrator.core.store.states import holds_node_resources, is_live, is_wanted
from orchestrator.core.store.tables import node_name
from orchestrator.core.volumes.contents import trusted_nodes_reporting_volume
from orchestrator.core.volumes.slot_data import data_of_service


def must_replicas_share_node(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service has several tasks that must run on one node, because they expect the same files.

    If the service does not say whether its replicas share files, the result is true once a task has written some. The
    exception is a service that a swarm upgrade has recorded as a database."""
    if not may_have_several_tasks(service):
        return False
    sharing = volume_sharing_of(snapshot, service)
    if sharing is VolumeSharing.UNDECLARED:
        return bool(volumes_written_by(snapshot, service)) and not is_database(snapshot, service)
    return sharing is VolumeSharing.SHARED


def volumes_written_by(snapshot: Snapshot, service: Service) -> set[str]:
    """The names of the volumes in which nodes have seen the service's tasks change a file."""
    return {name for task in snapshot.tasks.of_service(service.id) for name in task.status.written_volumes}


def nodes_of_database_replicas(snapshot: Snapshot, service: Service) -> set[tuple[int, str]]:
    """The slots of a database, each paired with the id of the node that has the slot's volume.

    Empty unless each replica of the service needs a node of its own."""
    if not (names := volumes_keeping_replicas_apart(snapshot, service)):
        return set()
    slots = {task.slot for task in snapshot.tasks.of_service(service.id) if is_wanted(task)}
    used = (each for each in data_of_service(snapshot, service) if each.slot in slots and each.name in names)
    return {(each.slot, each.node_id) for each in used if each.node_id}


def why_volume_belongs_to_other_replica(snapshot: Snapshot, task: Task, node: Node) -> Waiting | None:
    """The status of a database's task that must wait, because the volume on this node belongs to another replica. Else None.

    The other replica need not be running there: its task may be stopping, or its slot may only have its files on that node."""
    service = snapshot.services.get(task.service_id)
    if service is None or not (names := volumes_keeping_replicas_apart(snapshot, service)):
        return None
    owners = {slot for slot, node_id in nodes_of_database_replicas(snapshot, service) if node_id == node.id}
    others = set() if task.slot in owners else owners
    running = (
        each for each in snapshot.tasks.on_node(node.id) if each.service_id == service.id and holds_node_resources(each)
    )
    if not (others := (others | {each.slot for each in running}) - {task.slot}):
        return None
    return Waiting(
        f"needs a node of its own, because the volume {names[0]} on {node_name(node)} belongs to replica {min(others)}"
    )


def nodes_with_present_or_lost_files(snapshot: Snapshot, service: Service, names: set[str]) -> set[str]:
    """The ids of the nodes where these volumes have files, are in use, or have lost their files.

    If there are no such nodes, it returns the ids of the removed nodes on which the service's slots had these volumes."""
    found = {
        node.id for name in names for node in trusted_nodes_reporting_volume(snapshot, name) if _has_files(node, name)
    }
    found.update(node.id for node in snapshot.nodes if not names.isdisjoint(node.description.missing_volumes))
    awaited = (each.node_id for each in data_of_service(snapshot, service) if each.name in names and each.node_id)
    return found or {node_id for node_id in awaited if node_id not in snapshot.nodes}


def nodes_with_live_tasks(snapshot: Snapshot, service_id: str, revision_ids: Iterable[str]) -> set[str]:
    """The ids of the nodes with live tasks of these revisions. They may not have reported their volumes yet."""
    wanted = set(revision_ids)
    tasks = filter(is_live, snapshot.tasks.of_service(service_id))
    return {task.node_id for task in tasks if task.node_id and task.revision_id in wanted}


def _has_files(node: Node, name: str) -> bool:
    return any(used.name == name and not used.empty for used in node.description.used_volumes)
