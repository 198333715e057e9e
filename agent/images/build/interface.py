"""The interface between the agent's services and the builder."""

from collections.abc import AsyncGenerator, Callable
from pathlib import Path
from typing import Protocol

from swarm.v1.builds_pb2 import BuildOptions, BuildOutput

from agent.images.build.client import BuildClient
from agent.images.build.transfer.kept import KeptContexts
from agent.images.interface import CacheRecord, ImageStore
from agent.images.storage.partial import PartialImages
from agent.images.teams.access import TeamAccess


class ImageBuilder(Protocol):
    """The builds of a node, and their cache."""

    contexts: KeptContexts

    async def repair_networks(self) -> list[str]:
        """Restores the networks of running builds, and returns a sentence for each difference. Raises SwarmError."""
        ...

    def build(
        self, options: BuildOptions, client: BuildClient, network: Path | None = None
    ) -> AsyncGenerator[BuildOutput]:
        """Builds an image, and yields its progress, warnings, files and at last its result. Closing cancels the build.

        `network` is the network namespace of the steps, or HOST_NETWORK; None: new ones. It replaces `options.network`.
        The caller carries out `options.push`."""
        ...

    async def records(self) -> list[CacheRecord]: ...

    async def prune(self, allowed: Callable[[CacheRecord], bool], *, keep_bytes: int = 0) -> list[CacheRecord]:
        """Removes unused records, least recently used first, until the cache has `keep_bytes`. Returns them."""
        ...


class BuildingStore(ImageStore, Protocol):
    """An image store with a builder."""

    @property
    def builder(self) -> ImageBuilder: ...

    @property
    def teams(self) -> TeamAccess: ...

    @property
    def partial(self) -> PartialImages: ...
