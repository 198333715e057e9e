"""Says whether the replicas of a service share their named volumes. Each node has its own, so they then need one node."""

from collections.abc import Iterable

from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import most_replicas
from swarm.specs.storage.volumes import asks_to_spread
from swarm.v1.types_pb2 import Node, Service, ServiceSpec

from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.contents import nodes_with
from orchestrator.core.volumes.slot_data import data_of_service


def asks_for_own_volumes(spec: ServiceSpec) -> bool:
    """Whether the settings show that each replica expects data of its own."""
    container = spec.task.container
    settings = (container.hostname, *container.env, *container.command, *container.args)
    names_slot = any(".Task.Slot" in text for text in (*settings, *(mount.source for mount in container.mounts)))
    avoids_itself = any(each.service == spec.name for each in spec.task.placement.avoid)
    return names_slot or avoids_itself or asks_to_spread(spec) or quorum_of(spec) is not None


def wants_one_node(snapshot: Snapshot, service: Service) -> bool:
    """Whether the service is an application with several tasks that expect the same files."""
    has_several = most_replicas(service.spec) > 1 or bool(service.canary.tasks)
    if not has_several or asks_for_own_volumes(service.spec):
        return False
    tasks = snapshot.tasks.of_service(service.id)
    newest = max(tasks, key=lambda task: (is_live(task) and not task.node_id, task.meta.created_index), default=None)
    return newest is not None and newest.is_application


def nodes_with_files(snapshot: Snapshot, service: Service, names: set[str]) -> set[str]:
    """The ids of the nodes where these volumes have files, are in use, or have lost their files.

    If there are none, those of the removed nodes for which slots wait."""
    found = {node.id for name in names for node in nodes_with(snapshot, name) if _has_files(node, name)}
    found.update(node.id for node in snapshot.nodes if not names.isdisjoint(node.description.missing_volumes))
    awaited = (each.node_id for each in data_of_service(snapshot, service) if each.name in names and each.node_id)
    return found or {node_id for node_id in awaited if node_id not in snapshot.nodes}


def nodes_in_use(snapshot: Snapshot, service_id: str, revision_ids: Iterable[str]) -> set[str]:
    """The ids of the nodes with live tasks of these revisions. They may not have reported their volumes yet."""
    wanted = set(revision_ids)
    tasks = filter(is_live, snapshot.tasks.of_service(service_id))
    return {task.node_id for task in tasks if task.node_id and task.revision_id in wanted}


def _has_files(node: Node, name: str) -> bool:
    return any(used.name == name and not used.empty for used in node.description.used_volumes)
