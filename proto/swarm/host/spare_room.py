"""Keeps the large files of backups from filling a disk, which may also hold the Raft log and volumes."""

import shutil
from pathlib import Path

from swarm.basics.errors import ResourceExhausted

# Twice the reserve at which a node calls its disk full, and stops pulls and builds.
SPARE_SHARE, MAX_SPARE_BYTES = 0.04, 2 << 30


def check_spare_room(directory: Path, coming: int) -> None:
    """Raises ResourceExhausted if `coming` more bytes would leave too little room. Raises OSError."""
    disk = shutil.disk_usage(directory)
    if disk.free - coming < min(disk.total * SPARE_SHARE, MAX_SPARE_BYTES):
        raise ResourceExhausted(f"the disk of {directory} has too little room")
