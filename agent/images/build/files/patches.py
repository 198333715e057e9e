"""Decides what a patch contains. Pure, except for the files of a base.

A *patch* is a small layer on top of an earlier result of the same COPY, its *base*. Together they show the files that the
COPY would write now. A patch has all changes since its base, so a step never has more than two layers.

A patch never deletes. The base would keep the file, which may be a secret that was copied by mistake.

If the listings have no times, an unchanged file keeps the time that it has in the base. A file whose change was undone must
not return to that time, or `make` and HTTP caches would miss the change. So it stays in all later patches.
"""

import json
import os
import stat
from collections.abc import Iterable, Set
from pathlib import Path
from typing import NamedTuple

MIN_BYTES = 8 << 20  # a smaller copy is fast anyway
MAX_FILES = 250_000  # two listings are in memory, with about 300 bytes for each file
_BYTES_PER_FILE = 4096


class PatchFile(NamedTuple):
    mode: int
    size: int  # 0 unless it is a regular file
    first_name: str  # of its hard links, if that is another one
    details: str  # its owner, its content, and its time if that counts

    @property
    def type(self) -> int:
        return stat.S_IFMT(self.mode)


type Listing = dict[str, PatchFile]  # by their paths in the copied directory, parents first


class Patch(NamedTuple):
    written: list[str]  # parents first
    size: int


def size_of(files: Iterable[PatchFile]) -> int:
    """About how many bytes the files take on a disk."""
    return sum(file.size + _BYTES_PER_FILE for file in files)


def patch_between(base: Listing, wanted: Listing, spent: int, patched: Set[str] = frozenset()) -> Patch | None:
    """The patch that turns `base` into `wanted`, or None if the step should write a whole layer.

    The earlier patches of this base have the size `spent`, and wrote the names `patched`.

    Each patch repeats the changes of the one before. So a new base pays when they add up to half of its size."""
    if any(name not in wanted or file.type != wanted[name].type for name, file in base.items()):
        return None
    changed = {name for name, file in wanted.items() if base.get(name) != file or name in patched}
    if not changed.isdisjoint(_hard_links(base) | _hard_links(wanted)):  # a link cannot lead into another layer
        return None
    needed = _with_parents(changed)  # their times must be set again
    written = [name for name in wanted if name in needed]
    size = size_of(wanted[name] for name in written)
    if spent + size > size_of(wanted.values()) // 2:
        return None
    return Patch(written, size)


def _hard_links(listing: Listing) -> set[str]:
    return {each for name, file in listing.items() if file.first_name for each in (name, file.first_name)}


def _with_parents(names: Iterable[str]) -> set[str]:
    found: set[str] = set()
    for name in names:
        path = name
        while path and path not in found:
            found.add(path)
            path = path.rpartition("/")[0]
    return found


def add_names(names: Iterable[str], path: Path) -> None:
    """Appends names to the file that `read_names` reads. Blocks. Raises OSError."""
    with path.open("ab") as file:
        file.write(os.fsencode("".join(f"\0{name}" for name in names)))


def read_names(path: Path) -> set[str]:
    """The names that `add_names` has written to the file. Blocks. Raises OSError."""
    return set(os.fsdecode(path.read_bytes()).split("\0")) if path.exists() else set()


def write_listing(listing: Listing, path: Path) -> None:
    """Writes the listing as JSON. Blocks. Raises OSError."""
    path.write_text(json.dumps(listing, separators=(",", ":")))


def read_listing(path: Path) -> Listing | None:
    """Reads a listing, or returns None if it is missing or damaged. Blocks."""
    try:
        return {name: PatchFile(*fields) for name, fields in json.loads(path.read_bytes()).items()}
    except OSError, ValueError, TypeError, AttributeError:
        return None
