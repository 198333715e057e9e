"""Decides which images a node may fetch from other nodes, and which nodes probably have an image. Pure.

The swarm's *own* images are stored on its nodes instead of in a registry.

While a manager relays a user's pull or build to a node, that node may fetch all of the swarm's own images. Only the
node parses the Dockerfile, so the manager does not know which ones it needs. An administrator who builds on a worker
already trusts it with the sources and the build's secrets.
"""

from collections.abc import Iterable, Iterator

from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.platforms import architecture_of, runs_on
from swarm.v1.types_pb2 import (
    NODE_ROLE_MANAGER,
    TASK_STATE_COMPLETE,
    TASK_STATE_READY,
    TASK_STATE_RUNNING,
    ImageVariant,
    Node,
    Task,
)

from orchestrator.core.images import catalog
from orchestrator.core.store import Snapshot


def may_fetch_image(snapshot: Snapshot, node: Node, digest: str, *, permitted: bool) -> bool:
    """Whether the node may fetch the image. True for the images of its tasks, and those it was chosen to store for the swarm.

    A manager may fetch all of the swarm's own images. So may a worker if `permitted` is set, which means that it is pulling
    or building for an administrator."""
    if catalog.by_digest(snapshot, digest) is not None and (permitted or node.role == NODE_ROLE_MANAGER):
        return True
    return catalog.is_chosen_holder(snapshot, node.id, digest) or any(
        True for _ in _unfinished_node_tasks_using_image(snapshot, node, digest)
    )


def likely_holders(snapshot: Snapshot, node: Node, digest: str, service_ids: Iterable[str] = ()) -> set[str]:
    """The ids of the nodes that have the architecture of `node`, and a ready, starting or running task with the image.

    Only some services are searched: those whose tasks on `node` use the image, and those with the `service_ids`."""
    found = {
        task.node_id
        for service_id in {
            *service_ids,
            *(task.service_id for task in _unfinished_node_tasks_using_image(snapshot, node, digest)),
        }
        for task in snapshot.tasks.of_service(service_id)
        if TASK_STATE_READY <= task.status.state <= TASK_STATE_RUNNING and digest in _pinned_digests(snapshot, task)
    }
    return {
        each.id for each in map(snapshot.nodes.get, found) if each is not None and has_same_architecture(each, node)
    }


def has_same_architecture(one: Node, other: Node) -> bool:
    """Whether both nodes have the same architecture, so that they choose the same entry of an image index."""
    return one.description.architecture == other.description.architecture


def variant_for_node(snapshot: Snapshot, node: Node, digest: str) -> ImageVariant | None:
    """The platform variant that the node gets for this digest of one of the swarm's own images.

    None if the image is unknown, or if the node can run none of its platforms."""
    image = catalog.by_digest(snapshot, digest)
    variants = list(image.variants) if image is not None else []
    native = architecture_of(node.description.architecture)
    fitting = [each for each in variants if each.image_id == digest] or [
        each for each in variants if runs_on([each.platform], node.description)
    ]
    return min(fitting, key=lambda each: each.platform.architecture != native, default=None)


def digest_and_its_indexes(snapshot: Snapshot, digest: str) -> set[str]:
    """The digest, and the digests of the swarm's multi-platform images that contain it."""
    return {digest, *(image.id for image in catalog.table(snapshot).with_platform_image_id(digest))}


def _unfinished_node_tasks_using_image(snapshot: Snapshot, node: Node, digest: str) -> Iterator[Task]:
    """The node's unfinished tasks that are pinned to the digest, or to an index of the swarm that lists it."""
    digests = digest_and_its_indexes(snapshot, digest)
    for task in snapshot.tasks.on_node(node.id):
        if task.status.state < TASK_STATE_COMPLETE and _pinned_digests(snapshot, task) & digests:
            yield task


def _pinned_digests(snapshot: Snapshot, task: Task) -> set[str]:
    revision = snapshot.revisions.get(task.revision_id)
    return set() if revision is None else {each.image_digest for each in image_users(revision.spec.task)} - {""}
