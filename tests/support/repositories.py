"""Finds and damages the files of a restic repository in a directory."""

from pathlib import Path


def packs_by_size(repository: Path) -> list[Path]:
    return sorted(repository.glob("data/*/*"), key=lambda each: each.stat().st_size)


def part_of(pack: Path, parts: int) -> int:
    """The part in which `restic check` reads the pack, from 0."""
    return int(pack.name[:2], 16) % parts


def flip_a_bit(path: Path) -> None:
    """A second call repairs the file."""
    data = bytearray(path.read_bytes())
    data[len(data) // 4] ^= 1
    path.chmod(0o600)
    path.write_bytes(data)
