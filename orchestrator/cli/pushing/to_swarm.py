"""Pushes an image to the swarm, from an archive, from Docker or from a node, and publishes it there."""

import os
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.specs.images.platforms import architecture_of, show_platform
from swarm.v1.image_uploads_pb2 import ImageHost
from swarm.v1.node_pb2 import InspectImageRequest, InspectImageResponse
from swarm.v1.types_pb2 import Platform

from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.formatting import output
from orchestrator.cli.images.hosts import hosts_running, image_hosts, platforms_of, ready_host, tag_on_nodes
from orchestrator.cli.images.publishing import publish_sources
from orchestrator.cli.pushing import docker
from orchestrator.cli.pushing.archive import Archive, SavedImage, open_archive
from orchestrator.cli.pushing.choosing import chosen_platforms, named, variant_for
from orchestrator.cli.pushing.upload import upload
from orchestrator.client.calls import listed
from orchestrator.client.objects import get_node

if TYPE_CHECKING:
    from orchestrator.client.session import Session


@dataclass
class SwarmPush:
    """Pushes images to the swarm.

    Each method takes a name as NAME:TAG, and returns the digest under which the swarm has published the image.

    `platforms`: those that the user asked for."""

    client: Session
    platforms: Sequence[Platform]
    quiet: bool

    def from_anywhere(self, name: str) -> str:
        """Pushes the image from Docker. On a node's host also from the node, if Docker lacks the image or is the node itself.

        Docker comes first, because an earlier push left its image on the node."""
        try:
            in_docker = docker.image_id(name)
        except (NotFound, FailedPrecondition) as error:
            is_chosen = os.environ.get("DOCKER_HOST") or os.environ.get("DOCKER_CONTEXT")
            if not self.client.is_local or (is_chosen and not isinstance(error, NotFound)):
                raise type(error)(
                    f"{error}; --input FILE pushes from an archive, and --from node from a node"
                ) from None
            if self._id_here(name):
                return self.from_node(name, "")
            raise NotFound(f"this node has no image {name}, and {error}; build it first") from None
        if self.client.is_local and self._id_here(name) == in_docker:
            return self.from_node(name, "")
        return self.from_docker(name)

    def from_docker(self, name: str) -> str:
        with docker.saved(name) as stream, open_archive(stream, "the output of `docker save`") as archive:
            return self._send(name, archive, archive.images(), "Docker")

    def from_archive(self, name: str, archive: Archive) -> str:
        return self._send(name, archive, named(archive.images(), name, archive.subject), archive.subject)

    def from_node(self, name: str, node: str) -> str:
        """Publishes an image that a node has. Nothing is sent: other nodes fetch the image from this one."""
        try:
            found = self._inspect(name, node)
        except NotFound as error:
            if node:
                get_node(self.client.control(), node)  # it raises if the node itself is unknown
                raise NotFound(f"node {node} has no image {name}; check the name, or build it there first") from error
            raise
        platform = Platform(os=found.os or "linux", architecture=architecture_of(found.architecture))
        chosen_platforms(name, [platform], self.platforms, self._hosts)
        self._note(
            f"Pushing {name} ({show_platform(platform)}) from {f'node {node}' if node else 'the node'} to the swarm"
        )
        if not self.platforms and (digest := self._published_with(name, found.image.id)):
            return digest  # publishing this part alone would drop the other platforms
        self._warn_of_others(name, [platform])
        return publish_sources(self.client, [name], [(found.node_id or node, found.image.id)])

    def _send(self, name: str, archive: Archive, images: Sequence[SavedImage], source: str) -> str:
        platforms = chosen_platforms(name, [image.details.platform for image in images], self.platforms, self._hosts)
        try:
            targets = [(variant_for(images, platform), ready_host(platform, self._hosts)) for platform in platforms]
        except FailedPrecondition as error:
            advice = "; --platform chooses the platforms to push" if len(platforms) > 1 else ""
            raise FailedPrecondition(f"{name} cannot be pushed: {error}{advice}") from None
        for image, host in targets:
            platform = show_platform(image.details.platform)
            self._note(f"Pushing {name} ({platform}) from {source} to node {host.node_name} of the swarm")
            with ContainerHost(self.client, host.node_id).images.patiently() as node:
                upload(node, archive, image, quiet=self.quiet)
        self._warn_of_others(name, platforms)
        sources = [(host.node_id, image.id) for image, host in targets]
        tag_on_nodes(self.client, [name], sources)
        return publish_sources(self.client, [name], sources)

    @cached_property
    def _hosts(self) -> Sequence[ImageHost]:
        return image_hosts(self.client)

    def _inspect(self, name: str, node: str) -> InspectImageResponse:
        caller = ContainerHost(self.client, node).images if node else self.client.images()
        return caller.call(lambda stub: stub.Inspect, InspectImageRequest(reference=name))

    def _id_here(self, name: str) -> str:
        try:
            return self._inspect(name, "").image.id
        except NotFound:
            return ""

    def _published_with(self, name: str, image_id: str) -> str:
        """The digest of the image with this name, if it has several variants and this is one of them."""
        for page in listed(self.client.control(), lambda stub: stub.ListPublishedImages):
            for entry in page.images:
                image = entry.image
                if image.index and any(each.name == name for each in image.names):
                    return str(image.id) if any(each.image_id == image_id for each in image.variants) else ""
        return ""

    def _warn_of_others(self, name: str, platforms: Sequence[Platform]) -> None:
        served = [host for platform in platforms for host in hosts_running(platform, self._hosts)]
        if others := [host for host in self._hosts if host.needed and host not in served]:
            output.note(f"Warning: {name} is not for {platforms_of(others)}, so those nodes cannot run it")

    def _note(self, text: str) -> None:
        if not self.quiet:
            output.note(text)
