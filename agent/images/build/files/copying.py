"""Carries out COPY, ADD and WORKDIR on a mounted root filesystem, with the results of BuildKit."""

import os
import posixpath
import stat
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from swarm.basics.errors import InvalidArgument
from swarm.builds.patterns import clean, follow, is_directory
from swarm.host.unpacking import Owner

from agent.images.build.files import unpacking
from agent.images.build.files.attributes import mode_change, owner_in
from agent.images.build.files.patches import Patch
from agent.images.build.files.roots import file_errors
from agent.images.build.files.sources import Match, matches, only_directory
from agent.images.build.files.threads import Checkpoint, in_thread
from agent.images.build.files.writing import Attributes, Writer, capabilities_of
from agent.images.build.graph import Copy, MakeDirectory, Selection, Text

_PIECE = 16 << 20  # between two checkpoints


class CopyDestination(NamedTuple):
    """What a copy reads from the tree below it. Its own files may change both, for example with another /etc/passwd."""

    destination: str
    owner: Owner | None


async def copy(operation: Copy, sources: Sequence[Path], target: Path) -> None:
    """Executes a COPY or an ADD in `target`.

    `sources` has the root of each of the operation's sources. Raises SwarmError; `target` is then half written."""
    with file_errors([target, *sources]):
        copier = await in_thread(lambda _: _Copier(operation, str(target), _owner(operation, target)))
        for selection, root in zip(operation.sources, sources, strict=True):
            left = await in_thread(partial(_matches_reversed, operation, selection, root))
            while archive := await in_thread(partial(copier.copy_until_archive, left, selection.unpack)):
                destination = await in_thread(lambda _: copier.destination_directory())
                await unpacking.unpack(archive, target / destination, copier.owner, operation.mode)


async def place_of_patch(operation: Copy, below: Path) -> CopyDestination:
    """The destination and the owner of a copy that is made as a patch.

    `below` is the tree without the base. Raises SwarmError."""

    def work(_: Checkpoint) -> CopyDestination:
        return CopyDestination(follow(str(below), clean(operation.destination)), _owner(operation, below))

    with file_errors([below]):
        return await in_thread(work)


async def copy_patch(operation: Copy, patch: Patch, place: CopyDestination, source: Path, target: Path) -> None:
    """Like `copy`, if `target` has the base of the patch."""

    def work(checkpoint: Checkpoint) -> None:
        match = only_directory(operation, source)
        assert match is not None, "other copies have no listing"
        _Copier(operation, str(target), place.owner).patch(match, patch, place.destination, checkpoint)

    with file_errors([target, source]):
        await in_thread(work)


def _owner(operation: Copy, root: Path) -> Owner | None:
    return owner_in(root, operation.owner) if operation.owner else None


async def make_directory(operation: MakeDirectory, target: Path) -> None:
    """Creates the operation's directory and its parents in `target`. Raises SwarmError."""

    def work(_: Checkpoint) -> None:
        owner = None
        with suppress(InvalidArgument):  # USER may name an account that a later step adds
            owner = owner_in(target, operation.user) if operation.user else None
        Writer(str(target), replace=False).parents(follow(str(target), clean(operation.path)), owner)

    with file_errors([target]):
        await in_thread(work)


def write_text(text: Text, directory: Path) -> None:
    """Writes the file of a here-document into an empty directory. Raises SwarmError."""
    path = directory / clean(text.name)
    with file_errors([directory]):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(text.content)
        path.chmod(text.mode)


def _matches_reversed(operation: Copy, selection: Selection, root: Path, checkpoint: Checkpoint) -> list[Match]:
    found = []
    for match in matches(operation, selection, root):
        checkpoint()
        found.append(match)
    return found[::-1]


class _Copier:
    def __init__(self, operation: Copy, target: str, owner: Owner | None) -> None:
        self._operation = operation
        self._target = target
        self._writer = Writer(target, replace=False)
        self._permissions = mode_change(operation.mode)
        self.owner = owner

    def copy_until_archive(self, left: list[Match], unpack: bool, checkpoint: Checkpoint) -> Match | None:
        """Copies and removes matches from the end of the list. Returns the first archive to unpack, if there is one."""
        while left:
            checkpoint()
            match = left.pop()
            if match.is_directory:
                self._copy_contents(match, checkpoint)
            elif unpack and unpacking.is_archive(Path(match.path)):
                return match
            else:
                self._copy_entry(match.path, match.status, self._file_destination(match.name), checkpoint)
        return None

    def patch(self, match: Match, patch: Patch, destination: str, checkpoint: Checkpoint) -> None:
        for name in patch.written:
            checkpoint()
            source, path = f"{match.path}/{name}", posixpath.join(destination, name)
            status = os.lstat(source)
            if stat.S_ISDIR(status.st_mode):
                self._writer.directory(path, self._attributes(status))
            else:
                self._copy_entry(source, status, path, checkpoint)
        self._writer.finish()

    def destination_directory(self) -> str:
        """The destination as a directory, which it creates if it is missing."""
        destination = self._destination()
        self._writer.parents(destination, self.owner)
        return destination

    def _destination(self) -> str:
        """The destination with its links followed.

        It is resolved for each match, because the one before may have added a link."""
        return follow(self._target, clean(self._operation.destination))

    def _file_destination(self, name: str) -> str:
        destination = self._destination()
        self._writer.parents(posixpath.dirname(destination), self.owner)
        if self._operation.destination.endswith(("/", "/.")) or is_directory(f"{self._target}/{destination}"):
            return posixpath.join(self.destination_directory(), name)
        return destination

    def _copy_contents(self, match: Match, checkpoint: Checkpoint) -> None:
        destination = self.destination_directory()
        prefix = f"{destination}/" if destination else ""
        first_names: dict[tuple[int, int], str] = {}
        for name, status in match.contents():
            checkpoint()
            path = prefix + name
            if stat.S_ISDIR(status.st_mode):
                only_parent = match.wanted is not None and not match.wanted.covers(name)
                self._writer.directory(path, self._attributes(status), keep_existing=only_parent)
            elif (first := _first_name(first_names, status, path)) != path:
                self._writer.hard_link(path, first)
            else:
                self._copy_entry(f"{match.path}/{name}", status, path, checkpoint)
        self._writer.finish()

    def _copy_entry(self, source: str, status: os.stat_result, path: str, checkpoint: Checkpoint) -> None:
        attributes = self._attributes(status)
        if stat.S_ISREG(status.st_mode):
            file = os.open(source, os.O_RDONLY | os.O_NOFOLLOW)
            try:
                fill = partial(_copy_bytes, file, status.st_size, checkpoint)
                self._writer.file(path, attributes, status.st_size, fill, capabilities_of(file))
            finally:
                os.close(file)
        elif stat.S_ISLNK(status.st_mode):
            self._writer.symbolic_link(path, attributes, os.readlink(source))  # noqa: PTH115
        elif not stat.S_ISSOCK(status.st_mode):  # a layer cannot hold sockets
            self._writer.special_file(path, attributes, stat.S_IFMT(status.st_mode), status.st_rdev)

    def _attributes(self, status: os.stat_result) -> Attributes:
        owner = self.owner or (status.st_uid, status.st_gid)
        return Attributes(self._permissions(status.st_mode), owner, status.st_mtime_ns)


def _first_name(names: dict[tuple[int, int], str], status: os.stat_result, path: str) -> str:
    if status.st_nlink == 1 or not stat.S_ISREG(status.st_mode):
        return path
    return names.setdefault((status.st_dev, status.st_ino), path)


def _copy_bytes(source: int, size: int, checkpoint: Checkpoint, target: int) -> None:
    while size > 0 and (sent := os.sendfile(target, source, None, min(size, _PIECE))):
        size -= sent
        checkpoint()
