"""The state that all image operations share: the store's directory, buildah, credentials and the prune lock."""

import asyncio
import shutil
import tempfile
from collections.abc import AsyncGenerator, Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager, suppress
from pathlib import Path
from weakref import WeakValueDictionary

from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable
from swarm.identity.peers import TlsFiles
from swarm.specs.images.references import ImageReference

from agent.host import disk
from agent.images.reference import parse
from agent.images.registry.credentials import Logins
from agent.images.storage import dropping, placing
from agent.images.storage.buildah import Buildah
from agent.images.storage.integrity import Integrity
from agent.images.storage.known_blobs import KnownBlobs
from agent.images.storage.layers import Layers
from agent.images.storage.marks import GivenNames, Holds, PrivateRepositories
from agent.images.storage.partial import PartialImages
from agent.images.storage.pruning import PruneLock
from agent.images.storage.rootfs import RootFilesystems, choose_driver


class Storage:
    """The image storage of one state directory. `prepare` is called once, before the first use.

    `default_registry` is HOST[:PORT], or "", or a function that returns one of these.
    """

    def __init__(
        self,
        state_dir: Path,
        run_dir: Path,
        tls: TlsFiles,
        default_registry: str | Callable[[], str],
        prepare: Callable[[], Awaitable[None]],
    ) -> None:
        self.directory = state_dir / "images"
        self.buildah = Buildah(self.directory, run_dir / "images", tls)
        self.logins = Logins()
        self.prune_lock = PruneLock()
        # Held while an image is chosen and mounted for a container, so that it is not removed in between.
        self.in_use_lock = asyncio.Lock()
        self.holds = Holds(state_dir / "images-held")
        self.private = PrivateRepositories(state_dir / "images-private")
        self.partial = PartialImages(state_dir / "images-partial")
        self.known_blobs = KnownBlobs(self.directory / "known-blobs.json")
        self._given_names = GivenNames(state_dir / "images-named")
        self._rootfs_directory = state_dir / "rootfs"
        self._standalone_directory = state_dir / "engine" / "rootfs"
        self._default_registry = default_registry
        self._prepare = prepare
        self._store: tuple[Layers, RootFilesystems] | None = None
        self._integrity: Integrity | None = None
        self._opening = asyncio.Lock()
        self._image_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def image_lock(self, image_id: str) -> asyncio.Lock:
        """The lock for storing or tagging an image. Two buildah processes that do so at once overwrite each other's names."""
        return self._image_locks.setdefault(image_id, asyncio.Lock())

    def use_registry(self, name: str) -> None:
        """Sets the default registry, which short names refer to."""
        self._default_registry = name

    def reference(self, text: str) -> ImageReference:
        """Expands `text` to a fully qualified reference."""
        chosen = self._default_registry
        self.buildah.default_registry = chosen if isinstance(chosen, str) else chosen()
        return parse(text, self.buildah.default_registry)

    async def note_name(self, text: str, at: float) -> None:
        """See `ImageStore`."""
        with suppress(SwarmError):  # `text` may be an id, or empty
            if self._store is not None and (record := self._store[0].by_name(name := self.reference(text).pullable)):
                await self._given_names.note(name, record.id, at, self._store[0].names)

    def named_at(self, text: str, image_id: str) -> float:
        """See `ImageStore`."""
        with suppress(InvalidArgument):
            return self._given_names.given_at(self.reference(text).pullable, image_id.removeprefix("sha256:"))
        return 0.0

    def is_private(self, text: str) -> bool:
        """See `ImageStore`."""
        with suppress(InvalidArgument):
            return not self.private.admits(self.reference(text).name, "")
        return False

    async def open(self) -> tuple[Layers, RootFilesystems]:
        """Returns the layers and root filesystems. Creates missing directories."""
        async with self._opening:
            if self._store is None:
                try:
                    await asyncio.to_thread(durable.make_directory, self.directory, 0o700)
                    for directory in (self._rootfs_directory, self._standalone_directory):
                        await asyncio.to_thread(durable.make_directory, directory, 0o711)
                except OSError as error:
                    raise disk_error(error, self.directory) from error
                self.buildah.forget_logins()
                await self._prepare()
                # A cancelled probe would leave its mount behind.
                driver = await run_shielded(choose_driver(self.directory, self._rootfs_directory))
                layers = Layers(self.directory, driver)
                self._store = layers, RootFilesystems(self._rootfs_directory, layers, self._standalone_directory)
            return self._store

    async def integrity(self) -> Integrity:
        opened = await self.open()
        self._integrity = self._integrity or Integrity(*opened, self.in_use_lock)
        return self._integrity

    async def intact_layers(self) -> Layers:
        """The layers, after those that a power cut has damaged were dropped.

        Use this instead of `open` before you rely on stored files or add some. The first call may take a while."""
        await (await self.integrity()).recover()
        return (await self.open())[0]

    async def sync(self) -> None:
        """Makes the stored files durable. Call this before a new image is acknowledged."""
        await (await self.integrity()).sync()

    async def remove_images(self, image_ids: Collection[str], aside: Path) -> int:
        """Moves images and the layers that only they need into `aside`. Returns the bytes that deleting it frees."""
        return await self._change(lambda layers: dropping.remove(layers, image_ids, aside))

    async def add_names(self, owners: Mapping[str, str]) -> None:
        """Gives fully qualified names to the images with these ids. Raises NotFound."""
        await self._change(lambda layers: placing.add_names(layers, owners))

    async def add_manifests(self, image_id: str, manifests: Sequence[bytes], *, replace: bool) -> None:
        await self._change(lambda layers: placing.add_manifests(layers, image_id, manifests, replace=replace))

    async def remove_names(self, names: Collection[str]) -> None:
        await self._change(lambda layers: placing.remove_names(layers, names))

    async def _change[T](self, change: Callable[[Layers], T]) -> T:
        layers, _ = await self.open()
        try:
            return await run_shielded(asyncio.to_thread(change, layers))
        except OSError as error:
            raise disk_error(error, self.directory) from error

    def stamp(self) -> object:
        """See `ImageStore`."""
        return self._store and self._store[0].images.stamp(), self.holds.writes

    async def stream(
        self,
        words: list[str],
        subject: str,
        timeout: float,
        *,
        directory: Path | None = None,
    ) -> AsyncGenerator[str]:
        """Runs a buildah command and yields its output. No images are pruned meanwhile."""
        layers = await self.intact_layers()
        output = self.buildah.lines(
            layers.driver,
            words,
            subject,
            timeout=timeout,
            directory=directory,
        )
        async with self.prune_lock.shared(), aclosing(output) as lines:
            async for line in lines:
                yield line
            await self.buildah.sync_lists(layers.driver)

    @contextmanager
    def scratch(self) -> Iterator[Path]:
        """Yields a temporary directory on the store's disk."""
        try:
            scratch = Path(tempfile.mkdtemp(dir=self.buildah.temporary))
        except OSError as error:
            raise disk_error(error, self.directory) from error
        try:
            yield scratch
        finally:
            shutil.rmtree(scratch, ignore_errors=True)


def disk_error(error: OSError, place: Path) -> SwarmError:
    return disk.disk_error(error, place, InvalidArgument(f"{place} cannot be used: {error.strerror}"))
