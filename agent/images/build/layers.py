"""Makes a layer of the result of a step.

The store takes the step's directory as it is. So the layer's archive is never written: it is only hashed, and described in a
tar-split file. The same files always give the same archive.
"""

import hashlib
import os
import stat
import tarfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from agent.images.build.files.threads import Checkpoint, in_thread
from agent.images.build.files.writing import CAPABILITIES
from agent.images.changes import ChangeKind
from agent.images.differences import compare
from agent.images.storage import tar_split
from agent.images.storage.placing import UnpackedLayer

_PIECE = 1 << 20
_WHITEOUT = ".wh."  # before the name of a deleted file in a layer
_OPAQUE = ".wh..wh..opq"  # in a directory that replaces the one below it
_OF_HOST = ("trusted.overlay.", "security.selinux")  # extended attributes that the kernel sets by itself
_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
    stat.S_IFCHR: tarfile.CHRTYPE,
    stat.S_IFBLK: tarfile.BLKTYPE,
}


async def pack_layer(files: Path, below: Sequence[Path], scratch: Path, *, whole: bool) -> tuple[str, UnpackedLayer]:
    """Returns the digest and the layer. Writes into the empty directory `scratch`. Raises OSError.

    `files` is the upper directory of an overlay on `below`. With `whole` it is a whole tree, and `below` is the tree before.
    """

    def work(checkpoint: Checkpoint) -> tuple[str, UnpackedLayer]:
        names = sorted(_of_trees(files, below) if whole and below else _of_overlay(files, below))
        described = scratch / "tar-split.gz"
        with tar_split.writing(described) as split, ThreadPoolExecutor(1, "build-digest") as thread:
            archive = _Archive(str(files), split, _Digest(thread), checkpoint)
            for name, is_whiteout in names:
                if not is_whiteout:
                    archive.add(name)
            for name, is_whiteout in names:
                if is_whiteout:
                    archive.add_whiteout(name)
            digest = archive.finish()
        return digest, UnpackedLayer(files, described, archive.size, archive.is_exact and not whole, is_lent=True)

    return await in_thread(work)


class _Digest:
    """Computes SHA-256 on another thread, because that can take as long as all the rest."""

    def __init__(self, thread: ThreadPoolExecutor) -> None:
        self._thread = thread
        self._sum, self._waiting = hashlib.sha256(), bytearray()
        self._running = thread.submit(self._sum.update, b"")

    def update(self, data: bytes) -> None:
        self._waiting += data
        if len(self._waiting) >= _PIECE:
            self._running.result()
            self._running, self._waiting = self._thread.submit(self._sum.update, self._waiting), bytearray()

    def finish(self) -> str:
        self._running.result()
        self._sum.update(self._waiting)
        return f"sha256:{self._sum.hexdigest()}"


class _Archive:
    def __init__(self, root: str, split: tar_split.TarSplit, digest: _Digest, checkpoint: Checkpoint) -> None:
        self._root, self._split, self._digest, self._checkpoint = root, split, digest, checkpoint
        self._first_names: dict[int, str] = {}  # of files with hard links, by inode
        self.size = 0
        self.is_exact = True  # False if the files have something that a layer cannot hold

    def add(self, name: str) -> None:
        self._checkpoint()
        path = f"{self._root}/{name}"
        status = os.lstat(path)
        if stat.S_ISSOCK(status.st_mode) or f"/{_WHITEOUT}" in f"/{name}":
            self.is_exact = False
        if not stat.S_ISSOCK(status.st_mode):
            self._add_member(self._header(name, path, status))

    def add_whiteout(self, name: str) -> None:
        header = tarfile.TarInfo(name)
        header.mode = 0
        self._add_member(header)

    def finish(self) -> str:
        """Ends the archive, and returns its digest."""
        self._add_blocks(bytes(2 * tarfile.BLOCKSIZE))
        return self._digest.finish()

    def _header(self, name: str, path: str, status: os.stat_result) -> tarfile.TarInfo:
        header = tarfile.TarInfo(name)
        header.type, header.mode = _TYPES[stat.S_IFMT(status.st_mode)], stat.S_IMODE(status.st_mode)
        header.uid, header.gid, header.mtime = status.st_uid, status.st_gid, status[stat.ST_MTIME]
        if header.isdir():
            header.name += "/"
        elif status.st_nlink > 1 and (first := self._first_names.setdefault(status.st_ino, name)) != name:
            header.type, header.linkname = tarfile.LNKTYPE, first
        elif header.isreg():
            header.size = status.st_size
        elif header.issym():
            header.linkname = os.readlink(path)  # noqa: PTH115 – Path would normalize it
        else:
            header.devmajor, header.devminor = os.major(status.st_rdev), os.minor(status.st_rdev)
        for attribute in os.listxattr(path, follow_symlinks=False):
            if attribute == CAPABILITIES:
                value = os.getxattr(path, attribute, follow_symlinks=False)
                header.pax_headers = {f"SCHILY.xattr.{attribute}": value.decode(errors="surrogateescape")}
            elif not attribute.startswith(_OF_HOST):
                self.is_exact = False
        return header

    def _add_member(self, header: tarfile.TarInfo) -> None:
        self._add_blocks(header.tobuf(tarfile.PAX_FORMAT, "utf-8"))
        crc = self._add_content(f"{self._root}/{header.name}", header.size) if header.size else 0
        self._split.member(os.fsencode(header.name), header.size, crc)

    def _add_blocks(self, blocks: bytes) -> None:
        padded = bytes(-self.size % tarfile.BLOCKSIZE) + blocks
        self._digest.update(padded)
        self._split.raw(padded)
        self.size += len(padded)

    def _add_content(self, path: str, left: int) -> int:
        """Adds the content of a file, and returns its CRC."""
        crc, file = 0, os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NOATIME)
        try:
            while left and (piece := os.read(file, min(left, _PIECE))):
                self._checkpoint()
                self._digest.update(piece)
                crc = tar_split.crc64(piece, crc)
                self.size += len(piece)
                left -= len(piece)
        finally:
            os.close(file)
        return crc


def _of_overlay(upper: Path, below: Sequence[Path]) -> Iterator[tuple[str, bool]]:
    """Yields each name in the layer, and whether it is a whiteout. A deleted file is a device with the number 0."""
    pending = [""]
    while pending:
        prefix = pending.pop()
        with os.scandir(upper / prefix) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    pending.append(f"{prefix}{entry.name}/")
                    # The kernel also marks new directories as opaque.
                    if _is_opaque(entry.path) and any(os.path.lexists(one / prefix / entry.name) for one in below):
                        yield f"{prefix}{entry.name}/{_OPAQUE}", True
                elif not entry.is_file(follow_symlinks=False) and _is_whiteout(entry.stat(follow_symlinks=False)):
                    yield f"{prefix}{_WHITEOUT}{entry.name}", True
                    continue
                yield f"{prefix}{entry.name}", False


def _is_whiteout(status: os.stat_result) -> bool:
    return stat.S_ISCHR(status.st_mode) and status.st_rdev == 0


def _is_opaque(directory: str) -> bool:
    name = "trusted.overlay.opaque"
    return name in os.listxattr(directory) and os.getxattr(directory, name) == b"y"


def _of_trees(files: Path, below: Sequence[Path]) -> Iterator[tuple[str, bool]]:
    for path, kind in compare(str(files), str(below[0]), whole=True, exact=True):
        parent, slash, name = path.removeprefix("/").rpartition("/")
        deleted = kind is ChangeKind.DELETED
        prefix = _WHITEOUT if deleted else ""
        yield f"{parent}{slash}{prefix}{name}", deleted
