"""Builds an image for several platforms at once, each part on a node of that platform, and joins the parts under one name.

Emulation would need QEMU on the hosts, and is several times slower.
"""

from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from hashlib import sha256
lazy from concurrent.futures import ThreadPoolExecutor, as_completed

from swarm.basics.errors import FailedPrecondition, InvalidArgument, SwarmError
from swarm.specs.images.platforms import show_platform
from swarm.specs.images.references import parse_image_reference, swarm_name
from swarm.v1.builds_pb2 import BuildOptions, BuildResult
from swarm.v1.image_uploads_pb2 import ImageHost, PushIndexRequest
from swarm.v1.node_pb2 import ImageRequest
from swarm.v1.types_pb2 import Placement
lazy from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.cli.builds.inputs import STDIN, ImageBuild
from orchestrator.cli.builds.running import build_image, noting_cancellation
from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.formatting import output
from orchestrator.cli.images.hosts import (
    hosts_running,
    image_hosts,
    parse_platform,
    ready_host,
    split_platforms,
    tag_on_nodes,
)
from orchestrator.cli.images.publishing import publish_sources
from orchestrator.cli.images.transfers import TRANSFER_TIMEOUT, registry_auth, show
lazy from orchestrator.client.caller import Caller
lazy from orchestrator.client.session import Session


@dataclass(frozen=True)
class PlatformBuild:
    platform: str  # as the user wrote it
    host: ImageHost


def plan_parts(
    client: Session, build: ImageBuild, *, publish: bool, placements: Sequence[Placement] = ()
) -> list[PlatformBuild]:
    """The parts of the image; none if the usual node builds it alone. Raises InvalidArgument, FailedPrecondition.

    `publish`: names without a registry become the swarm's own. `placements`: of the services that use it."""
    wanted = split_platforms([build.options.platform])
    publish = publish and any(map(swarm_name, build.options.tags))
    if len(wanted) > 1 and not (publish or build.options.push):
        raise InvalidArgument(
            f"an image for {', '.join(wanted)} needs a name under which the swarm or a registry keeps it; "
            "give it one and push it, or build one platform at a time"
        )
    if not publish and not (wanted and build.options.push):
        return []
    try:
        hosts = image_hosts(client, placements, prefer_here=False)
    except SwarmError:
        if publish or len(wanted) > 1:
            raise
        return []  # a host without managers still builds for a registry
    if not publish and len(wanted) == 1 and not hosts_running(parse_platform(wanted[0]), hosts):
        return []  # the Dockerfile may cross-compile
    parts, warnings = choose_parts(wanted, image_hosts(client, placements) if len(hosts) > 1 else hosts)
    for warning in warnings:
        output.note(f"Warning: {warning}")
    if len(parts) > 1 and build.context == STDIN:
        raise InvalidArgument("standard input can be the context of one platform only; choose it with --platform")
    return parts


def choose_parts(wanted: Sequence[str], hosts: Sequence[ImageHost]) -> tuple[list[PlatformBuild], list[str]]:
    """The parts, and warnings. Without `wanted`, one part for each platform that is needed. Pure.

    A platform whose nodes are all down fails the build only if it was asked for, or is the only one."""
    if wanted:
        if len({show_platform(parse_platform(text)) for text in wanted}) < len(wanted):
            raise InvalidArgument(f"{', '.join(wanted)}: an image has one part for each architecture; name each once")
        try:
            parts = [PlatformBuild(text, ready_host(parse_platform(text), hosts)) for text in wanted]
        except FailedPrecondition as error:
            raise FailedPrecondition(f"the image cannot be built for {', '.join(wanted)}: {error}") from None
        return parts if len(hosts) > 1 or len(parts) > 1 else [], []
    needed = [host for host in hosts if host.needed]
    if len(hosts) < 2 or not needed:
        return [], []
    if not any(host.node_id for host in needed):
        return choose_parts([show_platform(host.platform) for host in needed], needed)
    warnings = [
        f"no {show_platform(host.platform)} node is ready to build, so the image lacks that platform; build again later"
        for host in needed
        if not host.node_id
    ]
    return [PlatformBuild(show_platform(host.platform), host) for host in needed if host.node_id], warnings


def build_parts(client: Session, build: ImageBuild, parts: Sequence[PlatformBuild], progress: str) -> BuildResult:
    """Builds the parts, then publishes or pushes them as one image. Only a single pushed part has an image id.

    If one part fails, the others are cancelled, and no name moves."""
    tags, quiet = list(build.options.tags), progress == "quiet"
    for tag in tags:
        if parse_image_reference(tag).digest:
            raise InvalidArgument(f"{tag} has a digest; a new image is named NAME or NAME:TAG")
    results = _build_all(client, build, parts, progress)
    sources = [(part.host.node_id, result.image_id) for part, result in zip(parts, results, strict=True)]
    tag_on_nodes(client, tags, sources)
    if not build.options.push:
        names = [name for name in map(swarm_name, tags) if name]
        # Inputs mark the names as those of a deployment. These equal no others, so no earlier image is kept instead.
        ids = "".join(result.image_id for result in results)
        inputs = sha256(ids.encode()).hexdigest() if build.options.for_deployment else ""
        digest = publish_sources(client, names, sources, inputs, [base for result in results for base in result.bases])
        if not quiet:
            output.note(f"Published to the swarm: {', '.join(names)} ({', '.join(part.platform for part in parts)})")
        return BuildResult(digest=digest, parts=results)
    if len(parts) > 1:
        digests = [_push_index(client, tag, parts, sources, quiet) for tag in tags]
        return BuildResult(digest=digests[0], digests=digests, parts=results)
    ((node_id, image_id),) = sources
    digests = [_push(client, node_id, tag, quiet) for tag in tags]
    return BuildResult(image_id=image_id, digest=next(iter(digests), ""), digests=digests, parts=results)


def _build_all(client: Session, build: ImageBuild, parts: Sequence[PlatformBuild], progress: str) -> list[BuildResult]:
    """Builds the image of each platform on its node, all at once. The images have no names yet."""

    def build_one(part: PlatformBuild, images: Caller[ImagesStub]) -> BuildResult:
        options = BuildOptions()
        options.CopyFrom(build.options)
        options.platform, options.push, options.tags[:] = part.platform, False, []
        where = f"{part.platform} on {part.host.node_name}"
        try:
            one = replace(build, options=options)
            return build_image(client, one, progress=progress, images=images, label=f"[{where}]")
        except SwarmError as error:
            raise type(error)(f"{where}: {error}") from error

    nodes = [ContainerHost(client, part.host.node_id).images for part in parts]
    with noting_cancellation(), ThreadPoolExecutor(len(parts)) as pool, ExitStack() as cancelling:
        for images in nodes:
            cancelling.callback(images.close)
        builds = [pool.submit(build_one, part, images) for part, images in zip(parts, nodes, strict=True)]
        for done in as_completed(builds):
            done.result()
    return [each.result() for each in builds]


def _push_index(
    client: Session, tag: str, parts: Sequence[PlatformBuild], sources: Sequence[tuple[str, str]], quiet: bool
) -> str:
    """Pushes each part as TAG-ARCHITECTURE, and their index as TAG. Returns the digest of the index."""
    index = PushIndexRequest(reference=tag, registry_auth=registry_auth(client, tag, None))
    tagged = parse_image_reference(tag).tagged
    for part, (node_id, image_id) in zip(parts, sources, strict=True):
        name = f"{tagged}-{parse_platform(part.platform).architecture}"
        tag_on_nodes(client, [name], [(node_id, image_id)])
        index.digests.append(_push(client, node_id, name, quiet))
    images = ContainerHost(client, parts[0].host.node_id).images
    return images.call(lambda stub: stub.PushIndex, index, timeout=TRANSFER_TIMEOUT).digest


def _push(client: Session, node_id: str, name: str, quiet: bool) -> str:
    request = ImageRequest(reference=name, registry_auth=registry_auth(client, name, None))
    images = ContainerHost(client, node_id).images
    return show(images.stream(lambda stub: stub.Push, lambda: request, timeout=TRANSFER_TIMEOUT), quiet).digest
