"""Creates directories that are nested too deeply for Python's `rmtree`."""

import os
from pathlib import Path


def nest(directory: Path, levels: int) -> None:
    """Creates `levels` directories inside each other, all named `d`."""
    inner = os.open(directory, os.O_RDONLY)
    for _ in range(levels):
        os.mkdir("d", dir_fd=inner)
        outer, inner = inner, os.open("d", os.O_RDONLY, dir_fd=inner)
        os.close(outer)
    os.close(inner)
