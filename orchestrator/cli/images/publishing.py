"""Makes new images the swarm's own, so that every node can run them without a registry."""

from collections.abc import Collection, Iterable, Sequence

from swarm.basics.errors import FailedPrecondition, SwarmError, Unavailable
from swarm.basics.names import some_of
from swarm.specs.images.references import swarm_name
from swarm.v1 import control_pb2 as control
from swarm.v1 import image_catalog_pb2 as catalog
from swarm.v1 import node_pb2 as node
from swarm.v1.types_pb2 import Cluster

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers
from orchestrator.client.calls import listed
from orchestrator.client.session import Session

CALL_TIMEOUT = 60.0  # seconds


def reachable_cluster(client: Session) -> Cluster | None:
    """The swarm's settings, which decide where new images go. None on a worker and outside of a swarm.

    Raises Unavailable if the managers do not respond: an image that stays here would be missing on other nodes."""
    try:
        managers = client.control()
    except FailedPrecondition:
        return None
    return cluster_of(managers)


def can_publish(client: Session) -> bool:
    """Whether names without a registry mean the swarm's own images, and this client reaches its managers."""
    cluster = reachable_cluster(client)
    return cluster is not None and takes_images(cluster)


def cluster_of(managers: Managers) -> Cluster:
    return managers.call(lambda stub: stub.GetCluster, control.GetClusterRequest(), timeout=CALL_TIMEOUT).cluster


def default_registry(client: Session) -> str:
    """The registry that short names mean on the host whose images the commands show. Empty for Docker Hub."""
    if client.is_remote:
        return cluster.spec.default_registry if (cluster := reachable_cluster(client)) else ""
    return next((state.default_registry for state in client.states()), "")


def takes_images(cluster: Cluster) -> bool:
    return not cluster.spec.default_registry


def takes_patches(cluster: Cluster, names: Sequence[str]) -> bool:
    """Whether the build of an image with these names may make patches, which only the swarm's own images get."""
    return cluster.spec.patch_layers and takes_images(cluster) and all(map(swarm_name, names))


def publish(
    client: Session,
    names: Iterable[str],
    image: str,
    build_inputs: str = "",
    bases: Iterable[str] = (),
    *,
    node_id: str = "",
) -> str:
    """Publishes an image of the client's node under those of the names that have no registry. `image` is its id or a name.

    Returns its digest in the swarm, or "" if all names have a registry. Expects `can_publish`.
    With `build_inputs`, that may be an earlier image (`PublishImageRequest`). With `node_id`, `image` must be an id."""
    own = [name for name in names if swarm_name(name)]
    if not own:
        return ""
    if node_id:
        return publish_sources(client, own, [(node_id, image)], build_inputs, bases)
    request = node.InspectImageRequest(reference=image)
    found = client.images().call(lambda stub: stub.Inspect, request, timeout=CALL_TIMEOUT)
    if not found.node_id:
        raise FailedPrecondition(f"{own[0]} is on a host that is not part of the swarm; choose another with --node")
    return publish_sources(client, own, [(found.node_id, found.image.id)], build_inputs, bases)


def publish_sources(
    client: Session,
    names: Sequence[str],
    sources: Iterable[tuple[str, str]],
    build_inputs: str = "",
    bases: Iterable[str] = (),
) -> str:
    """Publishes one image that has a (node, image id) for each platform. Returns its digest."""
    request = catalog.PublishImageRequest(
        names=names,
        sources=[catalog.ImageSource(node=holder, image_id=image_id) for holder, image_id in sources],
        build_inputs=build_inputs,
        bases=bases,
    )
    response = client.control().call(lambda stub: stub.PublishImage, request, timeout=CALL_TIMEOUT)
    for warning in response.warnings:
        output.note(f"Warning: {warning}")
    return response.image.id


def publish_new(
    client: Session, names: Iterable[str], image: str, *, quiet: bool = False, bases: Iterable[str] = ()
) -> None:
    """Publishes an image that a command has just made, if the swarm takes it, and says so."""
    if not (own := [swarm_name(name) for name in names if swarm_name(name)]):
        return
    try:
        if can_publish(client) and publish(client, own, image, bases=bases) and not quiet:
            output.note(f"Published {', '.join(own)} to the swarm; services get it instead of Docker Hub's")
    except Unavailable as error:  # the image exists, and the host's own containers can use it
        output.note(f"Warning: {own[0]} stays on its host until `swarmctl image push {own[0]}`: {error}")


def lost_by_pruning(client: Session, nodes: Collection[str]) -> str:
    """Says what the swarm would lose by `prune --all` on these nodes (names or ids; none: all nodes). Empty if nothing."""
    lost = "the swarm's own images that no service uses are lost for good"
    try:
        pages = list(listed(client.without_retries().control(), lambda stub: stub.ListPublishedImages))
    except SwarmError:  # a worker, or no manager answers
        return f"{lost}, unless another node has them"

    def is_there(published: catalog.PublishedImage) -> bool:
        holders = {holder.node_id for variant in published.image.variants for holder in variant.holders}
        holders.update(name for variant in published.variants for name in variant.holders)
        return not nodes or not holders.isdisjoint(nodes)

    unused = (each for page in pages for each in page.images if not each.services and not each.rollback_services)
    names = sorted(name.name for each in unused if is_there(each) for name in each.image.names)
    return f"{lost}: {some_of(names, 5)}" if names else ""
