"""Makes a disk of the lab lose more at a power cut than ext4 does by default."""

import subprocess
from pathlib import Path


def expose_missing_syncs(directory: Path) -> None:
    """Until the next mount, names stay in memory as long as contents do. As on XFS, a rename does not write the file.

    ext4's defaults would hide a missing sync of a directory after 5 s, and that of a file that replaces another."""
    subprocess.run(["mount", "-o", "remount,commit=30,noauto_da_alloc", directory], check=True)
