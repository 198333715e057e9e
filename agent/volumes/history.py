"""Records the version of each volume of this node, in the file `.NAME.about` beside the volume.

A *version* says which writes the files have (`swarm.rules.volume_versions`), so that a volume can be compared with its
copies and backups. It consists of *branches*, each a random id with a counter (its position) that rises with writes. A
new branch begins whenever the files could diverge from others of the same volume, as after a restart or a restore. Its
*term* names the decision, such as a move or a promotion, that put the files into use.

A new version is written to the disk before the volume's files change. A volume's *primary node* is the one that uses it,
and sends its copies. A volume that the managers never gave a primary node is never copied, so its version does not
advance. All methods read or write files; those that write raise OSError.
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
from agent.volumes.copies import VolumeMetadata, read_metadata, write_metadata

_SUFFIX = ".about"


def _random_id() -> int:
    return secrets.randbits(64) or 1


class VersionHistory:
    """The versions of the volumes in one directory."""

    def __init__(self, directory: Path, new_id: Callable[[], int] = _random_id) -> None:
        self._directory = directory
        self._new_id = new_id
        self._lock = threading.Lock()
        self._stored = DirectoryCache(directory, lambda file: read_metadata(directory / file), _SUFFIX)
        self._tips: dict[str, tuple[int, int]] = {}  # volume → the branch and position that this process wrote last

    def read(self, name: str) -> VolumeMetadata | None:
        """The volume's metadata, or None if it has none."""
        return read_metadata(self._file(name))

    def all(self) -> Sequence[VolumeMetadata]:
        """The cached metadata of all volumes, sorted by volume. It may include removed volumes. The caller must not
        modify it."""
        return [about for file, about in self._stored.all().items() if file.startswith(".")]

    def reload(self) -> None:
        """Reloads the cache behind `all` from the disk, because other programs may have changed the files."""
        self._stored.clear()
        self.all()

    def version_report(self, name: str, about: VolumeMetadata, *, in_use: bool) -> Contents:
        """Builds the report of a volume's version for the managers.

        A volume in use may send newer versions to its copies before its next report. The managers must never take the volume
        for older than a copy, so its position is reported as `OPEN`, which is higher than any real position."""
        report = volume_versions.summary(name, about)
        report.compared = about.compared
        branch, _ = self._tips.get(name, (0, 0))  # not its position, which another thread may be raising
        if in_use and about.version.branches and about.version.branches[-1].id == branch:
            report.version.branches[-1].position = volume_versions.OPEN
        return report

    @contextmanager
    def edit_metadata(self, name: str) -> Iterator[VolumeMetadata]:
        """Yields the volume's metadata, which may be blank. Writes it afterwards if it has changed."""
        with self._lock:
            about = self.read(name) or VolumeMetadata()
            before = about.SerializeToString()
            yield about
            try:
                if about.SerializeToString() != before:
                    about.volume = name
                    self._write(name, about)
            finally:
                self._stored.forget(self._file(name).name)

    def ensure_version(self, name: str) -> None:
        """Gives the volume a first version, if it has neither a version nor an id from the managers."""
        with self.edit_metadata(name) as about:
            if not about.volume_id and not volume_versions.has_version(about):
                self._advance_version(name, about)

    def advance_before_writes(self, name: str) -> None:
        """Advances the volume's version. Call this before a container starts that may write to the volume.

        A volume that never had a primary node only gets its first version."""
        with self.edit_metadata(name) as about:
            if about.volume_id or not about.version.branches:
                self._advance_version(name, about)

    def prepare_version_for_copy(self, name: str, *, in_use: bool) -> VolumeMetadata:
        """Returns the metadata, with the version, that a copy or a backup gets. Call this before the files are read.

        If the volume is `in_use`, its version advances both before and after. So the result is newer than all earlier
        copies, and older than the volume."""
        with self.edit_metadata(name) as about:
            if in_use or not about.version.branches:
                self._advance_version(name, about)
            label = VolumeMetadata(
                volume=name, volume_id=about.volume_id, generation=about.generation, version=about.version
            )
            if in_use:
                self._advance_version(name, about)
            return label

    def record_restore(self, name: str, backup: Contents | None, latest: Contents | None) -> None:
        """Advances the version after a restore, and starts a new branch for it.

        The new version includes the writes of `backup`, the restored backup. It also supersedes `latest`, the newest
        backup, because the operator has chosen `backup` instead."""
        with self.edit_metadata(name) as about:
            self._ensure_term(about)
            if backup is not None:
                about.version.CopyFrom(volume_versions.merged(about.version, backup.version))
            if latest is not None:
                about.version.CopyFrom(volume_versions.superseding(about.version, [latest.version.term]))
            self.branch_at_next_advance(name)
            self._advance_version(name, about)

    def supersede(self, name: str, terms: Sequence[Term]) -> None:
        """Records that this node's volume takes precedence over every copy or backup whose version has one of these `terms`.

        A term names a decision, such as a move or a promotion, that put a version into use. Call this only for a volume that
        has no primary node."""
        with self.edit_metadata(name) as about:
            if not all(volume_versions.supersedes(about.version, term) for term in terms):
                own = Term(series=self._new_id(), number=1)
                about.version.CopyFrom(volume_versions.in_term(about.version, own, terms))

    def mark_as_compared(self, name: str, version: ContentsVersion) -> None:
        """Records that this node's volume was compared byte by byte with the copy that replaces it, and matches.

        It does nothing if this node's volume no longer has this `version`. Advancing the version clears the mark."""
        with self.edit_metadata(name) as about:
            if about.version.branches and about.version.branches == version.branches:
                about.compared = True

    def branch_at_next_advance(self, name: str) -> None:
        """Makes the volume's next version start a new branch, so that it cannot repeat a version that exists
        elsewhere."""
        self._tips.pop(name, None)

    def forget(self, name: str) -> None:
        """Removes the version file of a volume whose files are gone."""
        self._file(name).unlink(missing_ok=True)
        self._stored.forget(self._file(name).name)
        self._tips.pop(name, None)

    def _advance_version(self, name: str, about: VolumeMetadata) -> None:
        self._ensure_term(about)
        about.compared = False
        about.version.CopyFrom(
            volume_versions.advanced(
                about.version, 0 if self._was_advanced_by_this_process(name, about) else self._new_id()
            )
        )
        self._tips[name] = about.version.branches[-1].id, about.version.branches[-1].position

    def _ensure_term(self, about: VolumeMetadata) -> None:
        if not volume_versions.has_version(about):
            about.version.term.CopyFrom(Term(series=self._new_id(), number=1))

    def _was_advanced_by_this_process(self, name: str, about: VolumeMetadata) -> bool:
        branches = about.version.branches
        return bool(branches) and (branches[-1].id, branches[-1].position) == self._tips.get(name)

    def _file(self, name: str) -> Path:
        return self._directory / f".{name}{_SUFFIX}"

    def _write(self, name: str, about: VolumeMetadata) -> None:
        try:
            write_metadata(self._file(name), about)
        except OSError as error:
            if not is_disk_full(error) or not exists(self._file(name)):
                raise
            with self._file(name).open("r+b") as file:  # its block has space, and a container may have to free the disk
                file.write(about.SerializeToString())
                file.truncate()
                durable.sync_stream(file)
