"""Reads the archive that `swarmctl` writes for a bug report."""

import tarfile
from pathlib import Path


def files_of(archive: Path) -> dict[str, str]:
    with tarfile.open(archive) as opened:
        return {one.name.partition("/")[2]: opened.extractfile(one).read().decode() for one in opened}  # type: ignore[union-attr]
