"""Packs the result of a step as a layer.

GNU tar writes the archives, because it starts at once and is many times faster than Python's `tarfile`. The same files always
give the same bytes.
"""

from __future__ import annotations

import asyncio
import hashlib
import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from swarm.host.process import run

from agent.images.build.files.threads import in_thread
from agent.images.changes import ChangeKind

PACK_TIMEOUT = 3600.0  # seconds
_WHITEOUT = ".wh."  # before the name of a deleted file in a layer
_OPAQUE = ".wh..wh..opq"  # in a directory that replaces the one below it
_TAR = (
    *("tar", "--create", "--numeric-owner", "--no-recursion", "--format=posix", "--warning=none"),
    "--pax-option=exthdr.name=%d/PaxHeaders/%f,exthdr.mtime=0,delete=atime,delete=ctime,delete=mtime",
    *("--xattrs", "--xattrs-include=security.capability"),  # the only attribute that images keep, as in Docker
    *("--null", "--verbatim-files-from", "--no-unquote"),
)


async def pack_layer(files: Path, below: Sequence[Path], scratch: Path, *, whole: bool) -> tuple[str, Path]:
    """Returns the digest and the archive, which is in the empty directory `scratch`. Raises SwarmError and OSError.

    `files` is the upper directory of an overlay on `below`. With `whole` it is a whole tree, and `below` is the tree before.
    """
    names = _of_trees(files, below) if whole and below else _of_overlay(files, below)
    await in_thread(lambda _: _write_lists(names, scratch))
    archive = scratch.absolute() / "layer.tar"
    words: list[str | Path] = [*_TAR, "--file", archive]
    for name, directory in (("files", files), ("whiteouts", scratch / "whiteouts")):
        words += ["--directory", directory.absolute(), "--files-from", scratch.absolute() / f"{name}.list"]
    await run(words, timeout=PACK_TIMEOUT, env={"LC_ALL": "C.UTF-8", "TAR_OPTIONS": ""})
    return await asyncio.to_thread(file_digest, archive), archive


def file_digest(path: Path) -> str:
    with path.open("rb") as stream:
        return f"sha256:{hashlib.file_digest(stream, 'sha256').hexdigest()}"


def _write_lists(names: Iterable[tuple[str, bool]], scratch: Path) -> None:
    """Writes the names for tar, and an empty file for each whiteout."""
    found = sorted(names)
    (scratch / "whiteouts").mkdir()
    for name, is_whiteout in found:
        if is_whiteout:
            path = scratch / "whiteouts" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.touch(0)
            os.utime(path, (0, 0))
    for list_name, wanted in (("files", False), ("whiteouts", True)):
        text = "".join(f"{name}\0" for name, is_whiteout in found if is_whiteout == wanted)
        (scratch / f"{list_name}.list").write_bytes(os.fsencode(text))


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
    from agent.images.differences import compare  # with tarfile 1 MB, and few hosts use vfs

    for path, kind in compare(str(files), str(below[0]), whole=True, exact=True):
        parent, slash, name = path.removeprefix("/").rpartition("/")
        deleted = kind is ChangeKind.DELETED
        prefix = _WHITEOUT if deleted else ""
        yield f"{parent}{slash}{prefix}{name}", deleted
