"""Reads the kernel's table of mounts. A path in it may have any bytes, so it is decoded like all file names."""

import os
import re
from pathlib import Path
from typing import NamedTuple

_ESCAPE = re.compile(r"\\([0-7]{3})")  # how the kernel writes a space, a tab, a line feed and a backslash


class Mount(NamedTuple):
    device: str  # MAJOR:MINOR
    root: str  # the part of the file system that it shows
    point: str  # no `Path`, because making thousands of them is slow
    tags: tuple[str, ...]  # "shared" if it has peers, "master" if it is a slave
    kind: str  # of the file system
    options: tuple[str, ...]  # of the file system


def read_mounts(process: int | str = "self") -> list[Mount]:
    """The mounts that a process sees. A later one hides an earlier one at the same point. Raises OSError."""
    return parse_mounts(Path(f"/proc/{process}/mountinfo").read_bytes())


def parse_mounts(mountinfo: bytes) -> list[Mount]:
    # `splitlines` would also split at characters that the kernel does not escape.
    return [_mount(line) for line in os.fsdecode(mountinfo).split("\n") if line]


def _mount(line: str) -> Mount:
    of_mount, _, of_file_system = line.partition(" - ")
    _, _, device, root, point, _, *optional = of_mount.split(" ")
    kind, *_, options = of_file_system.split(" ")
    tags = tuple(field.partition(":")[0] for field in optional)
    return Mount(device, _unescaped(root), _unescaped(point), tags, kind, tuple(options.split(",")))


def _unescaped(text: str) -> str:
    return _ESCAPE.sub(lambda found: chr(int(found[1], 8)), text) if "\\" in text else text


def mount_points(below: Path, *, whole: bool = False) -> set[Path]:
    """The mount points below a directory. With `whole`, only those that show the root of a file system."""
    prefix = f"{below}/"
    return {
        Path(each.point) for each in read_mounts() if each.point.startswith(prefix) and (each.root == "/" or not whole)
    }
