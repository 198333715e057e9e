"""Which node builds or receives the image of which platform. The managers name one node for each platform of the swarm."""

from collections.abc import Iterable, Sequence

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.specs.images.platforms import also_runs, architecture_of, show_platform, show_platforms
from swarm.v1.image_uploads_pb2 import ImageHost, ListImageHostsRequest
from swarm.v1.node_pb2 import TagImageRequest
from swarm.v1.types_pb2 import Placement, Platform

from orchestrator.cli.container_host import CALL_TIMEOUT, ContainerHost
lazy from orchestrator.client.session import Session


def image_hosts(
    client: Session, placements: Sequence[Placement] = (), *, prefer_here: bool = True
) -> Sequence[ImageHost]:
    """Asks the managers which nodes can build or take an image.

    `placements`: of the services that use the image. `prefer_here` costs a call to this host's node."""
    here = next((state.node_id for state in client.states()), "") if prefer_here else ""
    request = ListImageHostsRequest(placements=placements, preferred_node_id=here)
    return client.control().call(lambda stub: stub.ListImageHosts, request).hosts


def tag_on_nodes(client: Session, names: Sequence[str], sources: Iterable[tuple[str, str]]) -> None:
    """Gives the names to each (node, image id). Call it when all platforms are complete: services use a manager's tags."""
    for node_id, image_id in sources:
        images = ContainerHost(client, node_id).images
        for name in names:
            images.call(lambda stub: stub.Tag, TagImageRequest(source=image_id, target=name), timeout=CALL_TIMEOUT)


def split_platforms(texts: Iterable[str]) -> list[str]:
    """The platforms of flags such as `linux/amd64,linux/arm64`, each once."""
    return list(dict.fromkeys(word.strip() for text in texts for word in text.split(",") if word.strip()))


def parse_platform(text: str) -> Platform:
    """Parses `linux/arm64/v8` or `arm64`. Nodes report no variants, so it drops them. Raises InvalidArgument."""
    parts = text.lower().split("/")
    if (
        parts == ["linux"]
        or len(parts) > 3
        or not all(part.replace("_", "").replace(".", "").isalnum() for part in parts)
    ):
        raise InvalidArgument(f"{text[:80]!r} is not a platform; write OS/ARCHITECTURE, as in linux/arm64")
    system, architecture = parts[:2] if len(parts) > 1 else ("linux", parts[0])
    return Platform(os=system, architecture=architecture_of(architecture))


def runnable(host: ImageHost) -> list[Platform]:
    """The platforms of the images that a host runs, its own first."""
    smaller = also_runs(host.platform.architecture)
    return [host.platform, *([Platform(os=host.platform.os, architecture=smaller)] if smaller else [])]


def hosts_running(platform: Platform, hosts: Sequence[ImageHost]) -> list[ImageHost]:
    """The best first: a ready one, and one of exactly this platform."""
    able = [host for host in hosts if platform in runnable(host)]
    return sorted(able, key=lambda host: (not host.node_id, host.platform != platform))


def ready_host(platform: Platform, hosts: Sequence[ImageHost]) -> ImageHost:
    """A ready host of this platform. Raises FailedPrecondition."""
    able = hosts_running(platform, hosts)
    if not able:
        raise FailedPrecondition(
            f"the swarm has no {show_platform(platform)} node; its nodes are {platforms_of(hosts)}"
        )
    if not able[0].node_id:
        raise FailedPrecondition(
            f"no {show_platform(platform)} node is ready, active and has room on its disk (see `swarmctl node ls`)"
        )
    return able[0]


def platforms_of(hosts: Iterable[ImageHost]) -> str:
    return show_platforms(host.platform for host in hosts)
