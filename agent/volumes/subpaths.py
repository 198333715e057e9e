"""Mounts a *subpath*, a directory or file inside a volume, into a container (`volume-subpath`).

A container that has the whole volume could put a symbolic link in place of such a directory, and another container would then
get a directory of the host. So this module follows only links that stay inside the volume. It mounts the result at a path
that no container can change. The runtime mounts it from there.
"""

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.host.paths import exists, is_dir

from agent.host.mount_calls import open_beneath
from agent.host.mounting import bind, unmount
from agent.runtime.interface import BindMount, TmpfsMount

type Mounts = Sequence[BindMount | TmpfsMount]
_DEFAULT_OWNER_AND_MODE = (0, 0, 0o755)  # the owner, group and mode of a directory that root has just made


@contextmanager
def pinned_subpaths(mounts: Mounts, volumes: Path, places: Path) -> Iterator[tuple[BindMount | TmpfsMount, ...]]:
    """Bind-mounts each volume subpath of `mounts` below `places`, where no container can redirect it, while the block
    runs.

    Yields the mounts with these new sources. Raises NotFound if a subpath is missing or leads out of its volume."""
    release_subpaths(places)
    try:
        yield tuple(
            replace(mount, source=_pin_subpath(mount.source, volumes, places / str(number)))
            if isinstance(mount, BindMount) and volumes in mount.source.parent.parents
            else mount
            for number, mount in enumerate(mounts)
        )
    finally:
        release_subpaths(places)


def create_subpath(volume: Path, subpath: str) -> None:
    """Creates the missing directories of `subpath`, with the owner and mode of the volume's root directory.

    It ignores errors, because `pinned_subpaths` reports a missing subpath later."""
    with suppress(OSError), ExitStack() as opened:
        descriptor = os.open(volume, os.O_DIRECTORY)
        opened.callback(os.close, descriptor)
        top = os.fstat(descriptor)
        for part in Path(subpath).parts:
            is_new = False
            with suppress(FileExistsError):
                os.mkdir(part, dir_fd=descriptor)
                is_new = True
            descriptor = os.open(part, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=descriptor)
            opened.callback(os.close, descriptor)
            if is_new:
                os.fchown(descriptor, top.st_uid, top.st_gid)
                os.fchmod(descriptor, stat.S_IMODE(top.st_mode))


@contextmanager
def open_empty_subpath(volume: Path, subpath: str) -> Iterator[Path | None]:
    """Yields a path to the empty directory `subpath` that no container can redirect.

    Yields None if the directory is missing or has files."""
    with ExitStack() as opened:
        found = None
        with suppress(OSError):  # `pinned_subpaths` reports it
            descriptor = open_beneath(volume, subpath)
            opened.callback(os.close, descriptor)
            place = Path(f"/proc/self/fd/{descriptor}")
            with os.scandir(place) as entries:
                found = None if any(entries) else place
        yield found


def is_subpath_missing_or_empty(volume: Path, subpath: str) -> bool:
    """Whether the subpath is missing, or an empty directory. Raises OSError."""
    try:
        os.close(open_beneath(volume, subpath))
    except FileNotFoundError:
        return True
    with open_empty_subpath(volume, subpath) as place:
        return place is not None


def fill_subpath(image: Path, target: Path, owner: tuple[int, int] | None) -> None:
    """Copies the files, directories and links of `image` into `target`. Raises OSError, FailedPrecondition.

    The copies belong to `owner`, or keep their owners if `owner` is None. If `target` still belongs to root and has the
    mode 0755, it gets the mode of `image`, and `owner` or else the owner of `image`."""
    import tarfile  # few nodes need it

    from swarm.host.unpacking import EXACT, Unpacker

    found, top = target.stat(), image.stat()
    if (found.st_uid, found.st_gid, stat.S_IMODE(found.st_mode)) == _DEFAULT_OWNER_AND_MODE:
        with suppress(OSError):  # a file server may not allow it
            os.chown(target, *(owner or (top.st_uid, top.st_gid)))
            target.chmod(stat.S_IMODE(top.st_mode))
    # `cp` would follow the links that another container puts into `target` meanwhile.
    try:
        with Unpacker(str(target), owner, EXACT) as unpacker, tarfile.open(os.devnull, "w") as describer:
            for path in _walk_tree(image):
                member = describer.gettarinfo(path, str(path.relative_to(image)))
                if member is not None and not member.isdev():  # None: a socket
                    with path.open("rb") if member.isreg() else nullcontext() as content:
                        unpacker.add(member, content)
    except tarfile.TarError as error:
        raise FailedPrecondition(str(error)) from error


def _walk_tree(top: Path) -> Iterator[Path]:
    """Yields every path below `top`, each directory before its content. Follows no symbolic link."""
    for directory, directories, files in os.walk(top):
        yield from (Path(directory, name) for name in (*directories, *files))


def release_subpaths(places: Path) -> None:
    """Unmounts everything in the directory `places`, and removes the empty mount points.

    It never removes a directory with content, because that content would be a user's data."""
    for place in places.glob("*"):
        unmount(place)
        (place.rmdir if is_dir(place) else place.unlink)()
    if exists(places):
        places.rmdir()


def _pin_subpath(source: Path, volumes: Path, place: Path) -> Path:
    name, _, subpath = str(source.relative_to(volumes)).partition("/")
    missing = f"the volume {name} has no directory {subpath}"
    try:
        descriptor = open_beneath(volumes / name, subpath)
    except OSError as error:
        reason = (
            "a symbolic link in that path leads out of the volume"
            if error.errno == errno.EXDEV
            else str(error.strerror).lower()
        )
        raise NotFound(f"{missing}: {reason}") from error
    try:
        mode = os.fstat(descriptor).st_mode
        if not (stat.S_ISDIR(mode) or stat.S_ISREG(mode)):
            raise NotFound(
                f"{missing}: it is a socket, pipe or device, and only a directory or a regular file can be mounted"
            )
        place.parent.mkdir(parents=True, exist_ok=True)
        (place.mkdir if stat.S_ISDIR(mode) else place.touch)()
        bind(Path(f"/proc/self/fd/{descriptor}"), place)
    finally:
        os.close(descriptor)
    return place
