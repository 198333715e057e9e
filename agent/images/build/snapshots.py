"""The file trees of a build, and the directory in which it mounts them.

With the overlay driver, a snapshot is a stack of directories: the layers of the base image, and one cache entry for each step.
With vfs it is one directory, and each step starts from a copy of it.
"""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from swarm.concurrency.cancellation import run_shielded

from agent.host import mounting
from agent.host.disk import remove_tree
from agent.host.mounting import OverlayMounter
from agent.images.build.cache import CacheEntry
from agent.images.storage.rootfs import PLAIN, VOLATILE, copy_tree

MAX_LAYERS = 127  # about as many as fit into the options of a container's mount; Docker has a similar limit


@dataclass(frozen=True, eq=False)
class BuildSnapshot:
    """A base image, or the result of a step: `entry` over `parent`."""

    identity: str = "scratch"  # equal only for equal files
    directories: tuple[Path, ...] = ()  # the top one first
    base: Mapping[str, Any] = field(default_factory=dict)  # the configuration of the base image
    layers: int = 0
    parent: BuildSnapshot | None = None
    entry: CacheEntry | None = None
    inputs: str = ""  # a digest of the base, operations and files that led to it; the same on all nodes
    is_patch: bool = False  # `entry` belongs to the same step as that of `parent`

    def steps(self) -> list[tuple[BuildSnapshot, CacheEntry, bool]]:
        """The parent, the entry and `is_patch` of each layer since the base image, in their order."""
        return [*self.parent.steps(), (self.parent, self.entry, self.is_patch)] if self.parent and self.entry else []


class BuildWorkspace:
    """The temporary files and mounts of one build, in `directory`. The base of `mounter` is the parent of that directory;
    without a mounter, trees are copied. Methods raise SwarmError and OSError."""

    def __init__(self, directory: Path, mounter: OverlayMounter | None) -> None:
        self.directory = directory
        self._mounter = mounter
        self._numbers = itertools.count()

    @property
    def is_layered(self) -> bool:
        return self._mounter is not None

    def new_directory(self) -> Path:
        """An empty directory that lasts until the end of the build."""
        path = self.directory / str(next(self._numbers))
        self.directory.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        path.mkdir(parents=True)
        path.chmod(0o755)
        return path

    @contextlib.asynccontextmanager
    async def scratch(self) -> AsyncIterator[Path]:
        path = self.new_directory()
        try:
            yield path
        finally:
            await run_shielded(remove_tree(path))

    def after(self, parent: BuildSnapshot, entry: CacheEntry, patch: CacheEntry | None = None) -> BuildSnapshot:
        """The snapshot that results from a step on `parent`."""
        if patch is not None:
            return replace(self.after(self.after(parent, entry), patch), is_patch=True)
        directories = (entry.files, *parent.directories) if self.is_layered else (entry.files,)
        return BuildSnapshot(entry.id, directories, parent.base, parent.layers + 1, parent, entry)

    @contextlib.asynccontextmanager
    async def writing(self, directories: Sequence[Path], result: Path | None = None) -> AsyncIterator[Path]:
        """Yields a writable root over `directories`. The changes go into the empty directory `result`, or are discarded."""
        async with self.scratch() as place:
            if result is None:
                result = place / "changes"
                result.mkdir()
                result.chmod(0o755)
            if self._mounter is None:
                for directory in directories:
                    await copy_tree(directory, result)
                yield result
                return
            root = place / "root"
            try:
                await run_shielded(self._mount(self._mounter, directories, result, root))
                yield root
            finally:
                await run_shielded(asyncio.to_thread(mounting.unmount, root))

    async def _mount(self, mounter: OverlayMounter, directories: Sequence[Path], upper: Path, root: Path) -> None:
        """Mounts an overlay of the directories at `root`.

        The options of a mount have a limited length, so they name short links."""
        place = root.parent
        for name in (root.name, "work", "empty"):
            (place / name).mkdir()
        links = {**{str(number): path for number, path in enumerate(directories)}, "upper": upper}
        for name, path in links.items():
            (place / name).symlink_to(path.absolute())
        short = place.relative_to(self.directory.parent)
        lower = [f"{short}/{name}" for name in (*range(len(directories)), "empty")]
        await mounter.mount(lower, short / "upper", short / "work", root.absolute(), f"{VOLATILE},{PLAIN}")
