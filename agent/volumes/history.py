"""Records the version of each volume of this node (`swarm.rules.volume_versions`), in `.NAME.about` beside the volume.

A new version is on the disk before the writes that it stands for. Contents that never had a primary node are never
copied, so their version does not advance. All methods read or write files; those that write raise OSError.
"""

import secrets
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from swarm.basics.errors import is_disk_full
from swarm.host import durable
from swarm.host.paths import exists
from swarm.rules import volume_versions
from swarm.v1.types_pb2 import Contents, ContentsVersion, Term

from agent.host.directory_cache import DirectoryCache
from agent.volumes.copies import About, read_about, write_about

_SUFFIX = ".about"


def _random_id() -> int:
    return secrets.randbits(64) or 1


class VersionHistory:
    """The versions of the volumes in one directory."""

    def __init__(self, directory: Path, new_id: Callable[[], int] = _random_id) -> None:
        self._directory = directory
        self._new_id = new_id
        self._lock = threading.Lock()
        self._stored = DirectoryCache(directory, lambda file: read_about(directory / file), _SUFFIX)
        self._tips: dict[str, tuple[int, int]] = {}  # volume → the branch and position that this process wrote last

    def read(self, name: str) -> About | None:
        """The volume's metadata, or None if it has none."""
        return read_about(self._file(name))

    def all(self) -> Sequence[About]:
        """The metadata of all volumes, sorted by volume. Some volumes may be gone.

        It comes from memory, so never modify it."""
        return [about for file, about in self._stored.all().items() if file.startswith(".")]

    def read_again(self) -> None:
        """Lets `all` notice what other programs have changed."""
        self._stored.clear()
        self.all()

    def reported(self, name: str, about: About, *, in_use: bool) -> Contents:
        """The contents for the managers. Reports are rare, so one of a volume in use must stay ahead of all its copies."""
        report = volume_versions.summary(name, about)
        report.compared = about.compared
        branch, _ = self._tips.get(name, (0, 0))  # not its position, which another thread may be raising
        if in_use and about.version.branches and about.version.branches[-1].id == branch:
            report.version.branches[-1].position = volume_versions.OPEN
        return report

    @contextmanager
    def changing(self, name: str) -> Iterator[About]:
        """Yields the volume's metadata, which may be blank. Writes it afterwards if it has changed."""
        with self._lock:
            about = self.read(name) or About()
            before = about.SerializeToString()
            yield about
            try:
                if about.SerializeToString() != before:
                    about.volume = name
                    self._write(name, about)
            finally:
                self._stored.forget(self._file(name).name)

    def ensure(self, name: str) -> None:
        """Gives a version to contents that have no metadata."""
        with self.changing(name) as about:
            if not about.volume_id and not volume_versions.has_version(about):
                self._advance(name, about)

    def before_writes(self, name: str) -> None:
        """Gives the volume a new version, if it needs one.

        Call this before a container that may write to the volume starts."""
        with self.changing(name) as about:
            if about.volume_id or not about.version.branches:
                self._advance(name, about)

    def before_copy(self, name: str, *, in_use: bool) -> About:
        """Returns the metadata for a copy or a backup. Call this before its files are read.

        If containers use the volume, the result is ahead of all earlier states, and the volume is ahead of the result."""
        with self.changing(name) as about:
            if in_use or not about.version.branches:
                self._advance(name, about)
            label = About(volume=name, volume_id=about.volume_id, generation=about.generation, version=about.version)
            if in_use:
                self._advance(name, about)
            return label

    def restored(self, name: str, backup: Contents | None, latest: Contents | None) -> None:
        """Records a restore, which counts as a write. The operator has then chosen `backup` over `latest`."""
        with self.changing(name) as about:
            self._ensure_term(about)
            if backup is not None:
                about.version.CopyFrom(volume_versions.merged(about.version, backup.version))
            if latest is not None:
                about.version.CopyFrom(volume_versions.superseding(about.version, [latest.version.term]))
            self.fork(name)
            self._advance(name, about)

    def supersede(self, name: str, terms: Sequence[Term]) -> None:
        """Records that a volume without a primary node replaces the contents of `terms`."""
        with self.changing(name) as about:
            if not all(volume_versions.supersedes(about.version, term) for term in terms):
                own = Term(series=self._new_id(), number=1)
                about.version.CopyFrom(volume_versions.in_term(about.version, own, terms))

    def note_compared(self, name: str, version: ContentsVersion) -> None:
        """Records that the successor of the contents of this version has their files. The next write ends that."""
        with self.changing(name) as about:
            if about.version.branches and about.version.branches == version.branches:
                about.compared = True

    def fork(self, name: str) -> None:
        """Puts the next position of the volume on a new branch."""
        self._tips.pop(name, None)

    def forget(self, name: str) -> None:
        """Removes the metadata of contents that are gone."""
        self._file(name).unlink(missing_ok=True)
        self._stored.forget(self._file(name).name)
        self._tips.pop(name, None)

    def _advance(self, name: str, about: About) -> None:
        self._ensure_term(about)
        about.compared = False
        about.version.CopyFrom(
            volume_versions.advanced(about.version, 0 if self._is_ours(name, about) else self._new_id())
        )
        self._tips[name] = about.version.branches[-1].id, about.version.branches[-1].position

    def _ensure_term(self, about: About) -> None:
        if not volume_versions.has_version(about):
            about.version.term.CopyFrom(Term(series=self._new_id(), number=1))

    def _is_ours(self, name: str, about: About) -> bool:
        branches = about.version.branches
        return bool(branches) and (branches[-1].id, branches[-1].position) == self._tips.get(name)

    def _file(self, name: str) -> Path:
        return self._directory / f".{name}{_SUFFIX}"

    def _write(self, name: str, about: About) -> None:
        try:
            write_about(self._file(name), about)
        except OSError as error:
            if not is_disk_full(error) or not exists(self._file(name)):
                raise
            with self._file(name).open("r+b") as file:  # its block has space, and a container may have to free the disk
                file.write(about.SerializeToString())
                file.truncate()
                durable.sync_stream(file)
