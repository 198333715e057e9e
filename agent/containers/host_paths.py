"""Remembers which directories of the host containers have used, so that no container starts without their data.

Each directory has a marker with the mount point of its disk. The directory is lost if it is gone, or if that disk is no
longer mounted and only an older directory is left in its place. Creating or touching the directory ends the loss.
All methods block, and hang if the directory is on a file server that is gone.
"""

import hashlib
import json
import os
import shlex
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from swarm.host import durable
from swarm.host.mount_table import read_mounts
from swarm.host.paths import exists, is_dir

from agent.host.boot import kernel_boot_id
from agent.host.file_systems import birth_time
from agent.host.layout import Directories

MAX_REMEMBERED = 1000  # directories; the least recently used ones are forgotten


@dataclass(frozen=True)
class Loss:
    path: Path
    disk: str = ""  # the mount point of its disk, if that is not mounted

    def problem(self, host: str) -> str:
        cause = f", because nothing is mounted at {self.disk}" if self.disk else ""
        return f"the directory {self.path} is missing on {host}{cause}"

    @property
    def advice(self) -> str:
        path = shlex.quote(str(self.path))
        return f"bring its files back, or start empty: mkdir -p {path} && touch {path}"


@dataclass(frozen=True)
class ExpectedPaths:
    """The host directories that containers have used, as marker files in `directory`."""

    directory: Path
    boot_id: Callable[[], str] = kernel_boot_id

    @classmethod
    def of(cls, directories: Directories) -> ExpectedPaths:
        return cls(directories.state / "paths-expected")

    def first_use(self, path: Path) -> float | None:
        """When a container first used the directory, if that is known."""
        return birth_time(self._marker(path))

    def add(self, path: Path) -> None:
        with suppress(OSError):  # a full disk must not keep a container from starting
            if not is_dir(path):
                return
            real, marker = path.resolve(), self._marker(path)
            disk = next(each for each in (real, *real.parents) if each.is_mount())
            noted = json.dumps([str(disk), self.boot_id() if _is_emptied_at_boot(real) else ""]).encode()
            if exists(marker) and marker.read_bytes() == noted:
                marker.touch()
                return
            durable.make_directory(self.directory)
            durable.write_atomically(marker, noted)
            for old in sorted(self.directory.iterdir(), key=os.path.getmtime)[:-MAX_REMEMBERED]:
                old.unlink()

    def loss(self, path: Path) -> Loss | None:
        """How the data that containers had at `path` was lost, or None if it was not.

        The loss of a missing parent counts too, because creating `path` would create that too. Raises OSError."""
        missing = (parent for parent in path.parents if not exists(parent))
        return next(filter(None, map(self._loss, (path, *missing))), None)

    def _loss(self, path: Path) -> Loss | None:
        marker = self._marker(path)
        try:
            used_at, (disk, boot_id) = marker.stat().st_mtime_ns, json.loads(marker.read_bytes())
        except OSError, ValueError:
            return None
        if boot_id and boot_id != self.boot_id():
            return None
        changed_at = path.stat().st_ctime_ns if exists(path) else 0  # first, because it may trigger an automount
        if not Path(disk).is_mount() and changed_at <= used_at:
            return Loss(path.resolve(), disk)
        return None if changed_at else Loss(path.resolve())

    def _marker(self, path: Path) -> Path:
        return self.directory / hashlib.sha256(bytes(path)).hexdigest()


def _is_emptied_at_boot(path: Path) -> bool:
    device = path.stat().st_dev
    in_memory = {each.device for each in read_mounts() if each.kind in ("tmpfs", "ramfs")}
    return path.is_relative_to("/tmp") or f"{os.major(device)}:{os.minor(device)}" in in_memory
