"""Creates a writable root filesystem for each container: an overlay mount over the layers of its image.

A task's root filesystem does not survive a reboot. That of a standalone container keeps what the container wrote until it
is removed.

STATE/rootfs/ID or STATE/engine/rootfs/ID contains:

* `merged`: the mount point. If the host does not support overlays here, it holds a copy of the image instead.
* `upper` and `work`: the files that the container writes
* `image`: the id of the image, so that a restarted agent knows which images are in use

The agent mounts it itself, because buildah would need two slow calls for each container.
"""

import asyncio
import logging
import os
from collections.abc import AsyncGenerator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import IO

from swarm.basics.errors import InternalError, NotFound, SwarmError, is_disk_full, is_host_exhausted
from swarm.host import durable
from swarm.host.mount_table import mount_points
from swarm.host.paths import exists, is_dir
from swarm.host.process import kill_group, run, start_helper

from agent.host import mounting, trees
from agent.host.directory_cache import DirectoryCache
from agent.host.disk import put_into_trash
from agent.host.layout import ContainerOwner
from agent.host.mounting import OverlayMounter, mount_error
from agent.images.storage.layers import ImageRecord, Layers

log = logging.getLogger(__name__)

COPY_TIMEOUT = 600.0
_CHUNK_BYTES = 1 << 19
VOLATILE = "volatile"  # skips syncing; a crash of the host destroys the overlay
PLAIN = "index=off,redirect_dir=off,metacopy=off"  # so that `upper` contains all that differs from the image


class RootFilesystems:
    """The root filesystems of tasks below `directory`, and those of other containers below `lasting`."""

    def __init__(self, directory: Path, layers: Layers, lasting: Path | None = None) -> None:
        self._directory = directory
        self._lasting = lasting or directory / ".lasting"
        self._layers = layers
        self._mounter = OverlayMounter(layers.root / "overlay")
        self._images = {each: DirectoryCache(each, partial(_image_in, each)) for each in (directory, self._lasting)}
        self.reserved: dict[str, set[str]] = {}  # the images that each running build or export uses

    def place(self, container_id: str) -> Path:
        """The directory of an existing root filesystem."""
        lasting = self._place(container_id, ContainerOwner.STANDALONE)
        return lasting if exists(lasting) else self._place(container_id, ContainerOwner.TASK)

    def _place(self, container_id: str, owner: ContainerOwner) -> Path:
        if not container_id or "/" in container_id or container_id.startswith("."):
            raise InternalError(f"{container_id!r} is not a container id")
        return (self._directory if owner is ContainerOwner.TASK else self._lasting) / container_id

    async def mount(  # noqa: C901
        self,
        container_id: str,
        record: ImageRecord,
        *,
        owner: ContainerOwner = ContainerOwner.TASK,
        brief: bool = False,
    ) -> Path:
        """Mounts the root filesystem, if it is not mounted yet, and returns its path. Cleans up after a failure.

        `brief`: see `ImageStore.mount`."""
        place = self._place(container_id, owner)
        merged, overlay = place / "merged", self._layers.driver == "overlay"
        options = VOLATILE
        if owner is not ContainerOwner.TASK:
            options = f"{VOLATILE},{PLAIN}" if brief else PLAIN
        if exists(place):
            if merged.is_mount():
                return merged
            if owner is not ContainerOwner.TASK and exists(place / "image"):
                if overlay:
                    await self._mount_overlay(place, record, options)
                return merged
            await self.remove(container_id)  # left from before a reboot; a volatile overlay cannot be mounted again
        try:
            await asyncio.to_thread(_prepare, place)
            if overlay:
                self._copy_root_attributes(place, record)
                await self._mount_overlay(place, record, options)
            elif record.layer:
                await copy_tree(self._layers.tree(record.layer), merged)
            (place / "image").write_text(record.id)
            self._images[place.parent].forget(container_id)
            if owner is not ContainerOwner.TASK and not brief:
                await durable.sync_trees(place / "image", place / "upper" if overlay else merged)
                await asyncio.to_thread(durable.sync, place.parent)
        except BaseException as error:
            await asyncio.shield(self.remove(container_id))
            if isinstance(error, OSError):
                raise mount_error(error, place) from error
            raise
        return merged

    async def remount(self, container_id: str, record: ImageRecord) -> Path:
        """Like `mount`, for a root filesystem that exists. Raises NotFound if that of a task is no longer mounted."""
        place = self.place(container_id)
        if place.parent == self._lasting:
            return await self.mount(container_id, record, owner=ContainerOwner.STANDALONE)
        if self._layers.driver == "overlay" and not (place / "merged").is_mount():
            raise NotFound(f"container {container_id} has no files on this node")
        return place / "merged"

    def _copy_root_attributes(self, place: Path, record: ImageRecord) -> None:
        """Gives `upper` the owner and mode of the image's root, because the container sees them on its root directory."""
        if lowers := self._layers.lower_directories(record.layer):
            top = (self._layers.root / "overlay" / lowers[0]).stat()
            os.chown(place / "upper", top.st_uid, top.st_gid)
            mode = top.st_mode & 0o7777
            # 555 is the store's default if the image does not set a mode. Other engines use 755.
            (place / "upper").chmod(0o755 if mode == 0o555 else mode)

    async def _mount_overlay(self, place: Path, record: ImageRecord, options: str) -> None:
        lower = self._layers.lower_directories(record.layer)
        if not lower:
            (place / "empty").mkdir(exist_ok=True)
            lower = [str(place / "empty")]
        await self._mounter.mount(lower, place / "upper", place / "work", place / "merged", options)

    async def unmount(self, container_id: str) -> None:
        """Unmounts a root filesystem and keeps everything written to it. Does nothing if it is not mounted."""
        place = self.place(container_id)
        try:
            await asyncio.to_thread(mounting.unmount, place / "merged")
        except OSError as error:
            raise InternalError(f"the root filesystem {place} cannot be unmounted: {error}") from error

    async def remove(self, container_id: str) -> None:
        """Removes a root filesystem with everything written to it. Does nothing if it does not exist."""
        self.reserved.pop(container_id, None)
        place = self.place(container_id)
        try:
            await asyncio.to_thread(_remove, place)
        except OSError as error:
            raise InternalError(f"the root filesystem {place} cannot be removed: {error}") from error

    def ids(self) -> set[str]:
        """Returns the ids of all tasks with a root filesystem, including unmounted ones that a crash of the host left."""
        points = mount_points(self._directory)
        mounted = {point.relative_to(self._directory).parts[0] for point in points}
        left = {path.name for path in self._directory.iterdir()} if is_dir(self._directory) else set()
        return mounted | {name for name in left if not name.startswith(".")}

    def is_in_use(self, user: str) -> bool:
        """Whether this container or build may be reading the layers of its image."""
        return user in self.reserved or (self.place(user) / "merged").is_mount()

    def image_of(self, container_id: str) -> str:
        """Returns the id of the image below a root filesystem. Raises NotFound."""
        try:
            return (self.place(container_id) / "image").read_text()
        except FileNotFoundError as error:
            raise NotFound(f"container {container_id} has no files on this node") from error

    def image_users(self) -> dict[str, set[str]]:
        """Returns a map from image ids (hexadecimal) to the containers and builds that use them.

        Raises InternalError if a file cannot be read. Skipping it would let pruning remove the layers of a running
        container.
        """
        users: dict[str, set[str]] = {}
        for build, images in self.reserved.items():
            for image in images:
                users.setdefault(image, set()).add(build)
        for known in self._images.values():
            for container_id, image in known.all().items():
                users.setdefault(image, set()).add(container_id)
        return users

    def users_of(self, image_id: str) -> set[str]:
        """`image_users` of one image."""
        builds = {build for build, images in self.reserved.items() if image_id in images}
        return builds | {
            id_ for each in self._images.values() for id_, image in each.all().items() if image == image_id
        }

    def images_used_by(self, user: str) -> set[str]:
        """The ids of the images that a container or build uses. Raises InternalError."""
        own = _image_in(self.place(user).parent, user)
        return self.reserved.get(user, set()) | ({own} if own else set())


def _image_in(directory: Path, container_id: str) -> str | None:
    """None while the root filesystem is being created or removed."""
    try:
        return (directory / container_id / "image").read_text() or None
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as error:
        raise InternalError(f"cannot read which image container {container_id} uses: {error.strerror}") from error


def _prepare(place: Path) -> None:
    place.mkdir(parents=True, mode=0o711)
    for name in ("upper", "work", "merged"):
        (place / name).mkdir(mode=0o755)
        (place / name).chmod(0o755)


def _remove(place: Path) -> None:
    mounting.unmount(place / "merged")
    if not put_into_trash(place):
        with suppress(FileNotFoundError):
            trees.remove(str(place))


async def copy_tree(tree: Path, target: Path) -> None:
    """Copies the content and the attributes of a directory into another one."""
    done = await run(["cp", "-a", "--reflink=auto", f"{tree}/.", str(target)], timeout=COPY_TIMEOUT, check=False)
    if done.exit_code != 0:
        raise _copy_error(done.complaint, target)


async def archive_of(root: Path, subject: str, output: IO[bytes] | None = None) -> AsyncGenerator[bytes]:
    """Yields a tar archive of a root filesystem. Names have no leading dot, as in Docker.

    If `output` takes the archive instead, it yields one empty chunk when the writing has begun."""
    names = "\0".join(sorted(await asyncio.to_thread(os.listdir, root)))
    process = await start_helper(
        *("tar", "--create", "--numeric-owner", "--one-file-system", "--sparse", "--warning=none"),
        *("--null", "--verbatim-files-from", "--files-from=-"),
        cwd=root,
        stdin=asyncio.subprocess.PIPE,
        stdout=output or asyncio.subprocess.PIPE,
        limit=4 * _CHUNK_BYTES,
        start_new_session=True,
    )
    assert process.stdin is not None
    try:
        process.stdin.write(names.encode(errors="surrogateescape"))
        process.stdin.close()
        try:
            while process.stdout is not None:  # a pipe holds little, and each chunk becomes a message
                yield await process.stdout.readexactly(_CHUNK_BYTES)
            yield b""
        except asyncio.IncompleteReadError as end:
            yield end.partial
        if await process.wait() > 1:  # 1: a file changed while it was read
            raise InternalError(f"the files of {subject} cannot be read completely")
    finally:
        await asyncio.shield(kill_group(process))


def _copy_error(complaint: str, merged: Path) -> SwarmError:
    if "No space left" in complaint:
        return mount_error(OSError(28, "no space"), merged)
    return InternalError(f"the root filesystem {merged} cannot be made: {complaint}")


async def choose_driver(images: Path, probe: Path) -> str:
    """Returns the storage driver: overlay if this disk supports it, else vfs. Existing images determine the driver.

    Raises SwarmError if this cannot be tested now, for example because the disk is full.
    """
    for driver in ("overlay", "vfs"):
        if is_dir(images / f"{driver}-images"):
            return driver
    place = probe / ".probe"
    try:
        await asyncio.to_thread(_remove, place)
        await asyncio.to_thread(_prepare, place)
        (place / "lower").mkdir()
        await OverlayMounter(place).mount(["lower"], place / "upper", place / "work", place / "merged", VOLATILE)
    except (OSError, SwarmError) as error:
        refusal = error if isinstance(error, OSError) else error.__cause__
        # Overlays may still work. Without them every container would get a copy of its image.
        if isinstance(refusal, OSError) and (is_disk_full(refusal) or is_host_exhausted(refusal)):
            raise mount_error(refusal, place) from error
        log.warning(
            "each container gets a whole copy of its image, because %s cannot hold overlays; "
            "if this host is itself a container, put /var/lib on a volume",
            probe,
        )
        return "vfs"
    else:
        return "overlay"
    finally:
        await asyncio.to_thread(_remove, place)
