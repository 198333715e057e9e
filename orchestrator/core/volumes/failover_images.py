"""Finds the images that a node fetches in advance, because it has a copy of a volume with `failover`. Pure.

The node needs the images of each service that uses the volume, and of the other services of its *pod*, which is a
service with its sidecars. If a service's constraints or platform exclude the node, the node does not get its images,
because the images and their registry credentials may be confidential.
"""

from collections.abc import Iterator, Sequence, Set

from swarm.specs.containers.task_parts import image_users
from swarm.v1.types_pb2 import Node, Service, TaskImage, Volume

from orchestrator.core.queries.pods import pod_of
from orchestrator.core.store import Snapshot
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.copies import meets_task_requirements, requirements_for_copy_node
from orchestrator.core.volumes.primary_nodes import services_that_may_use, volumes_needed_together


def has_failover(volume: Volume) -> bool:
    return volume.spec.copies.HasField("failover")


def pod_services(snapshot: Snapshot, service: Service) -> Sequence[Service]:
    """The service, and the sidecars or main service whose tasks run and move with its own."""
    pod = pod_of(snapshot, service.id)
    return (service,) if pod is None else pod.services


def volumes_whose_failover_moves_service(snapshot: Snapshot, service: Service) -> list[Volume]:
    """The volumes whose failover would start tasks of the service on another node."""
    if service.removing or service.spec.task.HasField("one_off"):
        return []
    sets = (volumes for each in pod_services(snapshot, service) for volumes in volumes_needed_together(snapshot, each))
    return [volume for volumes in sets for volume in volumes if has_failover(volume)]


def failover_node_ids(snapshot: Snapshot, service: Service) -> set[str]:
    """The ids of the nodes with copies of the volumes whose failover would move the service."""
    return {
        copy.node_id for volume in volumes_whose_failover_moves_service(snapshot, service) for copy in volume.copies
    }


def nodes_able_to_run(snapshot: Snapshot, service: Service, node_ids: Set[str]) -> set[str]:
    """The ids among `node_ids` of the nodes that meet the constraints and the platform of the service and its sidecars."""
    demands = (
        [requirements_for_copy_node(snapshot, each) for each in pod_services(snapshot, service)] if node_ids else []
    )
    return {
        node.id
        for node in map(snapshot.nodes.get, node_ids)
        if node is not None and meets_task_requirements(node, demands)
    }


def images_of_next_tasks(snapshot: Snapshot, service: Service) -> list[TaskImage]:
    """The images that the service's next tasks may get. During an update, these include the images of its old tasks."""
    tasks = filter(is_live, snapshot.tasks.of_service(service.id))
    revisions = filter(None, map(snapshot.revisions.get, {task.revision_id for task in tasks}))
    specs = (*snapshot.specs_of(service), *(revision.spec for revision in revisions))
    found = {(each.image, each.image_digest, each.image_in_swarm) for spec in specs for each in image_users(spec.task)}
    return [TaskImage(name=name, digest=digest, in_swarm=in_swarm) for name, digest, in_swarm in sorted(found)]


def service_ids_needing_images(snapshot: Snapshot, node: Node, digests: Set[str]) -> Iterator[str]:
    """The ids of the services for whose failover the node needs an image with one of these digests."""
    volumes = filter(has_failover, snapshot.volumes.with_copy_on(node.id))
    users = {each.id: each for volume in volumes for each in services_that_may_use(snapshot, volume.spec.name)}
    for service in {each.id: each for user in users.values() for each in pod_services(snapshot, user)}.values():
        has_image = any(image.digest in digests for image in images_of_next_tasks(snapshot, service))
        if has_image and nodes_able_to_run(snapshot, service, failover_node_ids(snapshot, service) & {node.id}):
            yield service.id
