"""Makes one copy of a context equal to the client's list of files. All functions block.

The copy's directory has `files/` and `list`, which describes these files. A copy counts only if it has a list from this boot
of the host. The list is removed before the first change and written after the last. So the copy starts empty after a
failed update or a power cut, and nothing needs an fsync.

Unchanged files are not touched, so their remembered hashes stay valid. A changed file is replaced and never rewritten, so
copies can share files through hard links.

A fresh checkout has new times and stamps. With `ignore_times`, a file with the listed size and mode is *similar*. It stays,
with its earlier time, if the client's file has the same digest.
"""

# Paths are bytes here, and pathlib is too slow for so many.
# ruff: noqa: PTH101, PTH102, PTH108, PTH211

import os
import secrets
import shutil
import stat
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.v1.builds_pb2 import FileContents, FileEntry, FileList

from agent.host.disk import check_room
from agent.images.build.transfer.listing import IncomingList, Limits, changes, check_entries, forget_content

LIST = "list"  # a line `BOOT-ID BYTES`, then a FileList. Its time says when the copy was last used


class Mirror:
    """One update: `begin`, `write` for the contents of the `wanted` files, `finish`. They raise OSError and SwarmError.

    If files are `similar`, call `keep_equal` with their digests and then `remove_unequal`, before `write`."""

    def __init__(self, directory: Path, boot_id: str, limits: Limits, identity: str = "") -> None:
        self.root = directory / "files"
        self.identity = identity or secrets.token_hex()  # of the files; `begin` replaces it before it changes any
        self.wanted: set[int] = set()  # positions in the list
        self.similar: dict[int, str] = {}  # the paths of some of them
        self.wanted_bytes = self.received_bytes = 0
        self.has_changed = False
        self._list, self._boot_id, self._limits = directory / LIST, boot_id.encode(), limits
        self._prefix = os.fsencode(self.root) + b"/"
        self._files = FileList()
        self._written: dict[int, int] = {}  # bytes of the files that are not complete yet
        self._size_bytes = 0

    def incoming_list(self) -> IncomingList:
        """Collects the argument of `begin`."""
        return IncomingList(self._stored() or b"", self._limits)

    def begin(self, listing: bytes, siblings: Iterable[Path] = (), *, ignore_times: bool = False) -> None:
        """Takes a serialized FileList, and makes everything except the files that the copies `siblings` lack too."""
        stored = self._stored()
        if listing == stored:
            os.utime(self._list)
            return
        self._files.ParseFromString(listing)
        entries = list(self._files.entries)
        check_entries(entries)
        self._size_bytes = sum(entry.size for entry in entries if stat.S_ISREG(entry.mode))
        self._limits.check(size_bytes=self._size_bytes)
        found = changes(FileList.FromString(stored or b"").entries, entries)
        self.has_changed, self.identity = True, secrets.token_hex()
        self._list.unlink(missing_ok=True)
        if stored is None:
            with suppress(FileNotFoundError):
                shutil.rmtree(self.root)
            self.root.mkdir(parents=True)
            self.root.chmod(0o755)
        added = {entries[position].path: position for position in found.added} if ignore_times else {}
        for entry in found.removed:
            if entry.path in added and self._is_similar(entries[added[entry.path]]):
                self.similar[added[entry.path]] = os.fsdecode(entry.path)
                continue
            with suppress(FileNotFoundError):  # the client lost it during the last transfer
                (os.rmdir if stat.S_ISDIR(entry.mode) else os.unlink)(self._prefix + entry.path)
        self._add(entries, found.added)
        for sibling in siblings:
            if any(entries[position].stamp for position in self.wanted):
                self._link_from(sibling, entries)
        self._check_room()

    def _check_room(self) -> None:
        self.wanted_bytes = sum(self._files.entries[position].size for position in self.wanted.difference(self.similar))
        check_room(self.root, self.wanted_bytes)

    def _is_similar(self, entry: FileEntry) -> bool:
        try:
            status = os.lstat(self._prefix + entry.path)
        except FileNotFoundError:
            return False
        return stat.S_ISREG(entry.mode) and (status.st_mode, status.st_size) == (entry.mode, entry.size)

    def keep_equal(self, digests: FileContents, own: Mapping[str, str]) -> None:
        """Stops asking for the similar files whose digests equal the client's.

        `own` has the hexadecimal digests of the similar files, by their paths."""
        for part in digests.parts:
            if part.file not in self.similar:
                raise InvalidArgument("the client sent a digest of the build context that the node did not ask for")
            if part.digest.hex() == own[self.similar[part.file]]:
                del self.similar[part.file]
                self.wanted.remove(part.file)
                entry = self._files.entries[part.file]
                if not entry.stamp or part.changed:
                    forget_content(entry)

    def remove_unequal(self) -> None:
        for path in self.similar.values():
            os.unlink(self.root / path)
        self.similar.clear()
        self._check_room()

    def _link_from(self, sibling: Path, entries: Sequence[FileEntry]) -> None:
        """Hard-links the wanted files that a sibling mirror has too.

        The sibling may be updated or removed meanwhile. Both delete its list first, and then the links are undone."""
        missing = {entries[position].path: position for position in self.wanted.difference(self.similar)}
        prefix, linked = os.fsencode(sibling / self.root.name) + b"/", []
        with suppress(FileNotFoundError), (sibling / LIST).open("rb") as file:
            for entry in FileList.FromString(self._listing_in(file.read()) or b"").entries:
                if entry.path in missing and entry == entries[missing[entry.path]]:
                    with suppress(OSError):
                        os.link(prefix + entry.path, self._prefix + entry.path, follow_symlinks=False)
                        linked.append(entry.path)
            if os.fstat(file.fileno()).st_nlink:
                self.wanted.difference_update(missing[path] for path in linked)
                return
        for path in linked:
            os.unlink(self._prefix + path)

    def _stored(self) -> bytes | None:
        try:
            return self._listing_in(self._list.read_bytes()) if self.root.is_dir() else None
        except FileNotFoundError:
            return None

    def _listing_in(self, stored: bytes) -> bytes | None:
        header, _, listing = stored.partition(b"\n")
        return listing if header.partition(b" ")[0] == self._boot_id else None

    def _add(self, entries: Sequence[FileEntry], positions: Sequence[int]) -> None:
        for position in positions:
            entry = entries[position]
            path = self._prefix + entry.path
            if stat.S_ISREG(entry.mode):
                self.wanted.add(position)
            elif stat.S_ISDIR(entry.mode):
                os.mkdir(path, 0o700)
            elif stat.S_ISLNK(entry.mode):
                os.symlink(entry.link, path)
                os.utime(path, ns=(entry.modified_ns, entry.modified_ns), follow_symlinks=False)
            else:
                os.mkfifo(path)
                _set_attributes(path, entry)

    def write(self, contents: FileContents) -> None:
        """Writes parts of the files that the node has asked for. The parts of several files may alternate."""
        check_room(self.root)
        for part in contents.parts:
            position, data = part.file, part.data
            if position not in self.wanted or (part.gone and position in self._written):
                raise InvalidArgument("the client sent a file of the build context that the node did not ask for")
            entry = self._files.entries[position]
            if part.gone:
                self.wanted.remove(position)
                forget_content(entry)
                continue
            self.received_bytes += len(data)
            before = self._written.pop(position, None)
            size = (before or 0) + len(data)
            if size > entry.size:  # the file has grown
                self._size_bytes += min(len(data), size - entry.size)
                self._limits.check(size_bytes=self._size_bytes)
            self._append(entry, data, first=before is None, last=part.last)
            if not part.last:
                self._written[position] = size
                continue
            self.wanted.remove(position)
            if size != entry.size or not entry.stamp or part.changed:
                forget_content(entry)

    def _append(self, entry: FileEntry, data: bytes, *, first: bool, last: bool) -> None:
        flags = os.O_WRONLY | (os.O_CREAT | os.O_EXCL if first else os.O_APPEND)
        file = os.open(self._prefix + entry.path, flags, 0o600)
        try:
            while data:
                data = data[os.write(file, data) :]
            if last:
                _set_attributes(file, entry)
        finally:
            os.close(file)

    def finish_early(self) -> None:
        """Keeps the complete files of an interrupted transfer. The next update asks for the others."""
        while self.wanted:
            position = self.wanted.pop()
            entry = self._files.entries[position]
            self._size_bytes -= max(0, entry.size - self._written.get(position, 0))
            forget_content(entry)
        self.finish()

    def finish(self) -> None:
        if self.wanted:
            path = os.fsdecode(self._files.entries[min(self.wanted)].path)
            raise InvalidArgument(f"the client did not send {path!r} of the build context")
        if not self.has_changed:
            return
        for entry in self._files.entries:
            if stat.S_ISDIR(entry.mode):
                _set_attributes(self._prefix + entry.path, entry)
        unfinished = self._list.with_suffix(".part")
        unfinished.write_bytes(b"%s %d\n%s" % (self._boot_id, self._size_bytes, self._files.SerializeToString()))
        unfinished.replace(self._list)


def _set_attributes(file: bytes | int, entry: FileEntry) -> None:
    os.chmod(file, stat.S_IMODE(entry.mode))
    os.utime(file, ns=(entry.modified_ns, entry.modified_ns))


def size_and_last_use(directory: Path) -> tuple[int, float]:
    """Bytes, and seconds since the epoch. Both are 0 if the copy is incomplete."""
    try:
        with (directory / LIST).open("rb") as file:
            return int(file.readline(100).partition(b" ")[2]), os.fstat(file.fileno()).st_mtime
    except OSError, ValueError:
        return 0, 0.0
