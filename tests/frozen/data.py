"""Opens the frozen data of a release. This needs neither root nor the history of git."""

import json
import lzma
import subprocess
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from orchestrator.core.raft import recovery
from orchestrator.core.store import Store
from orchestrator.manager.keys import data_key
from orchestrator.manager.options import ManagerPaths
from tests.support.releases import RELEASES

LEVELS = tuple(RELEASES)
HOSTS = ("m1", "w1")
ROWS = "1,apples\n2,pears\n"  # in the file `rows` of the volumes `data` and `orders`
SECRET = "throwaway"
BACKUP_SECRET = "RESTIC_PASSWORD=throwaway\n"


def archive_of(level: int) -> Path:
    return Path(__file__).with_name(f"level-{level}.tar.xz")


@dataclass(frozen=True)
class Frozen:
    """The unpacked archive of a release. The package's docstring describes its files."""

    level: int
    directory: Path

    @classmethod
    def unpack(cls, level: int, directory: Path) -> Frozen:
        directory.mkdir(parents=True, exist_ok=True)
        archive = lzma.decompress(archive_of(level).read_bytes())  # a fresh Debian has no xz
        subprocess.run(["tar", "--no-same-owner", "-C", directory, "-x"], input=archive, check=True)
        return cls(level, directory)

    @property
    def objects(self) -> dict[str, dict[str, Any]]:
        """By kind and id, in the JSON form of protobuf."""
        return json.loads((self.directory / "objects.json").read_text())

    @property
    def listed(self) -> dict[str, list[Any]]:
        """By command, such as `service ls`."""
        return json.loads((self.directory / "listed.json").read_text())


def replay(state: Path) -> Store:
    """A new store with the snapshot and the log from the state directory of a manager."""
    paths, store = ManagerPaths(state, state / "run"), Store()
    recovery.replay(paths.raft, store, data_key=data_key(paths))
    return store


def store_of(level: int) -> Store:
    """A new store with the state that the release's manager had. Nothing in it is migrated."""
    with tempfile.TemporaryDirectory() as name:
        return replay(Frozen.unpack(level, Path(name)).directory / "m1")
