"""Connects the image store to the swarm: asks the leader about names, and gets pinned images from peers or registries."""

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from swarm.basics.errors import ManagerDemoted, PermissionDenied, SwarmError, Unavailable
from swarm.concurrency.cancellation import cancel_and_wait, run_shielded
from swarm.identity.peers import TlsFiles
from swarm.rpc.channels import open_channel
from swarm.specs.images.references import ImageReference, swarm_name
from swarm.v1.image_peers_pb2 import ImageAdvice, ImagePeer, LocateImageRequest, OwnImage, ResolveImageNameResponse

from agent.images.messages import NoVariant
from agent.images.peers.acquisition import Acquisition, RegistryOnly, Undelivered
from agent.images.peers.documents import follow
from agent.images.peers.progress import FetchProgress, OnProgress
from agent.images.peers.tracker import TrackerClient
from agent.images.pulls import OnStall
from agent.images.storage.directory import Storage
from agent.images.storage.importing import ImageParts, add_image
from agent.images.storage.layer_archives import configuration

if TYPE_CHECKING:
    from agent.images.peers.receiving import Download


@dataclass(frozen=True)
class ImageOrigin:
    """The registry of an outside image, with the credentials of the caller."""

    pull: Callable[[OnStall], Awaitable[None]]
    allows_peers: Callable[[], Awaitable[bool]]
    for_team: bool = False  # then only a peer that has the image from the same repository may send it
    team: str = ""  # its id, if the credentials are its own


class Peers:
    """Gets images with the help of other nodes.

    `sources` counts the results of `obtain`: how many images came from a registry, a peer or the store."""

    def __init__(self, storage: Storage, tls: TlsFiles) -> None:
        self.storage, self.tls = storage, tls
        self.sources = Counter[str]()
        self._tracker: TrackerClient | None = None
        self._reports: set[asyncio.Task[None]] = set()
        self._watchers: list[tuple[ImageReference, OnProgress]] = []

    @contextlib.asynccontextmanager
    async def in_swarm(self, manager: Callable[[], str]) -> AsyncIterator[None]:
        """Connects the peers to the swarm's tracker during the block, which lasts while this node is a member.

        `manager` returns the address of its session's manager, or ""."""
        tracker = self._tracker = TrackerClient(manager, self.tls.read)
        try:
            yield
        finally:
            self._tracker = None
            await cancel_and_wait(*self._reports)
            await tracker.close()

    @property
    def tracker(self) -> TrackerClient:
        """The client of the leader's tracker. Raises Unavailable outside a swarm."""
        if self._tracker is None:
            raise Unavailable("this host is in no swarm")
        return self._tracker

    async def own_image(self, reference: str, *, for_team: bool = False) -> ResolveImageNameResponse | None:
        """The swarm's own image that the reference means. None if there is none, or if no manager answers.

        Raises PermissionDenied if this node may not have the image."""
        if self.storage.buildah.default_registry or not swarm_name(reference):
            return None
        try:
            found = await self.tracker.resolve(reference, for_team=for_team)
        except SwarmError as error:
            if isinstance(error, PermissionDenied) and not isinstance(error, ManagerDemoted):
                raise
            return None
        return found if found.digest else None

    async def obtain(self, wanted: ImageReference, origin: ImageOrigin | None, on_stall: OnStall) -> None:
        """Stores an image under its name with the digest. Without an `origin`, it is one of the swarm's own."""
        await self.storage.intact_layers()
        async with self.storage.prune_lock.shared(), contextlib.AsyncExitStack() as stack:
            sources = _Sources(self, wanted, origin, stack)
            subject = f"image {wanted if origin else wanted.familiar}"
            now = asyncio.get_running_loop().time
            try:
                source = await Acquisition(sources, wanted.digest, subject, on_stall, now, own=origin is None).run()
            except Undelivered as error:
                error.has_advanced = sources.has_advanced()
                raise
        self.sources[source] += 1

    @contextlib.contextmanager
    def watching(self, wanted: ImageReference, on_progress: OnProgress) -> Iterator[None]:
        """Passes on the progress of the image's transfer, whoever has started it."""
        self._watchers.append((wanted, on_progress))
        try:
            yield
        finally:
            self._watchers.remove((wanted, on_progress))

    def emit_progress(self, wanted: ImageReference, text: str) -> None:
        for watched, on_progress in self._watchers:
            if watched.pullable == wanted.pullable:
                on_progress(text)

    def report(self, request: LocateImageRequest) -> None:
        """Tells the leader in the background, so that no task waits for it."""

        async def send() -> None:
            with contextlib.suppress(SwarmError):
                await self.tracker.locate(request)

        task = asyncio.create_task(send())
        self._reports.add(task)
        task.add_done_callback(self._reports.discard)


class _Sources:
    """See `acquisition.AcquisitionSources`. The directory of the download is in use as long as `stack`."""

    def __init__(
        self, peers: Peers, wanted: ImageReference, origin: ImageOrigin | None, stack: contextlib.AsyncExitStack
    ) -> None:
        self._peers, self._storage, self._wanted, self._origin, self._stack = (
            peers,
            peers.storage,
            wanted,
            origin,
            stack,
        )
        self._own: OwnImage | None = None
        self._download: Download | None = None
        self._documents: tuple[bytes, ...] = ()
        self._for_team = origin is not None and origin.for_team
        self.report = peers.report

    async def locate(self, request: LocateImageRequest, wait: float) -> ImageAdvice:
        advice = await self._peers.tracker.locate(request, wait)
        if self._for_team and advice.HasField("own"):
            raise RegistryOnly(f"image {self._wanted} must come from its registry")
        return advice

    async def adopt(self, own: OwnImage) -> bool:
        self._own = own
        layers, _ = await self._storage.open()
        try:
            image_id = follow(self._wanted.digest, [own.index], os.uname().machine).missing
        except NoVariant as error:
            raise NoVariant(f"image {self._wanted.familiar}: {error}") from error
        if layers.by_id(image_id.removeprefix("sha256:")) is None:
            return False
        await add_image(self._storage, ImageParts(configuration(layers, image_id)), [self._wanted], [own.index])
        return True

    async def pull(self, on_stall: OnStall) -> None:
        assert self._origin is not None
        await self._origin.pull(on_stall)

    async def fetch(self, peer: ImagePeer, *, patient: bool) -> None:
        download = self._download = self._download or await self._begin_download()
        # The connection is always patient, because the download has its own timeouts.
        async with open_channel(peer.address, self._peers.tls.read(), peer.node_id, patient=True) as channel:
            self._documents = (await download.run(channel, patient=patient)).documents

    def has_advanced(self) -> bool:
        return self._download is not None and self._download.has_advanced

    async def unpack(self) -> None:
        assert self._download is not None
        *documents, config = self._documents
        # A killed buildah would leave layers behind that belong to no image.
        await run_shielded(
            add_image(self._storage, ImageParts(config, self._download.layers), [self._wanted], documents)
        )

    async def _begin_download(self) -> Download:
        from agent.images.peers.receiving import Download  # loads zstd

        if self._own is None and self._origin is not None and not await self._origin.allows_peers():
            raise RegistryOnly(f"image {self._wanted} must come from its registry")
        layers, _ = await self._storage.open()
        directory = await self._stack.enter_async_context(self._storage.partial.opened(self._wanted.digest))
        own = self._own or OwnImage()
        known = (own.index,) if own.index else ()
        progress = FetchProgress(partial(self._peers.emit_progress, self._wanted), asyncio.get_running_loop().time)
        digest, repository = self._wanted.digest, self._wanted.name
        return Download(
            digest,
            directory,
            layers,
            repository,
            known=known,
            size_bytes=own.size_bytes,
            progress=progress,
            for_team=self._for_team,
            team=self._origin.team if self._origin else "",
        )
