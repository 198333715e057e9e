"""Lists the volumes of this node, and reads and writes the records about them.

A volume is the directory STATE/volumes/NAME. Beside it, `.NAME.spec` holds its options, and empty files note when it was last
used and how it was created. This module takes no locks, and changes no volume's contents: `store` does that.
"""

import asyncio
import os
import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path

from google.protobuf.message import DecodeError
from swarm.basics.clock import timestamp
from swarm.basics.errors import DeadlineExceeded
from swarm.basics.names import DIFFERING_LABEL
from swarm.host import durable
from swarm.host.paths import exists, is_dir
from swarm.specs.storage.volumes import (
    binds,
    bound_path,
    is_directory,
    plugin_of,
)
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from agent.host.disk import tree_sizes
from agent.host.layout import Directories
from agent.volumes.subpaths import is_subpath_missing_or_empty
from agent.volumes.uses import VolumeUses

SCRATCH = ".scratch"  # volumes that are being created or removed; emptied when swarmd starts
JOINT_COUNT_TIMEOUT = 3.0  # seconds for the sizes of all volumes together
MAX_EXAMINED = 10_000  # files that are examined to find the last write
_REPORTED = re.compile(r"(?!anonymous\.|[0-9a-f]{64}$).{1,128}")  # names that users chose
_NOT_A_VOLUME = "lost+found"  # if the volumes have a separate disk
_IN_SCRATCH = ".volume"  # follows the name of a whole volume in a scratch directory


class VolumeInventory(VolumeUses):
    """The volumes on this node's disk."""

    def __init__(self, directories: Directories) -> None:
        super().__init__(directories)
        self._directory = directories.volumes

    def path(self, name: str) -> Path:
        return self._directory / name

    def plugin_of(self, name: str) -> str:
        """The volume's plugin. Empty if the volume is local, or does not exist."""
        return plugin_of(self._spec(name))

    def bound_path(self, spec: types.VolumeSpec) -> str:
        """The host directory that the volume's driver options bind-mount (`o=bind`). Empty if they mount none.

        If `spec` has no options, those of the existing volume apply."""
        return bound_path(spec if spec.options else self._spec(spec.name))

    def labels(self, name: str) -> dict[str, str]:
        return dict(self._spec(name).labels)

    def created_at(self, name: str) -> float:
        """When the volume was created and filled from the image, by the clock of its file system. 0 if that is not
        known."""
        with suppress(FileNotFoundError):
            return self._spec_file(name).stat().st_mtime
        return 0.0

    def is_directory(self, name: str) -> bool:
        """Whether the volume's files are in its own directory on this node, and not on a file server, in a plugin or at
        a host path."""
        return is_directory(self._spec(name))

    def was_used_by_task(self, name: str) -> bool:
        return is_named_volume(name) and exists(self._last_use_marker(name))

    def named_data_volumes(self) -> list[types.UsedVolume]:
        """Describes the named volumes that store data on this node, the most recently used first. Reads files.

        Volumes that are marked as caches are left out, and so are volumes whose files are on a file server, in a plugin
        or at a host path."""
        found = []
        names = list(filter(_REPORTED.fullmatch, self._names()))
        users = self.all_users() if names else {}
        for name in names:
            with suppress(OSError):  # it was removed meanwhile
                if binds(spec := self._spec(name)):
                    used = types.UsedVolume(name=name, used_at=timestamp(self._used_at(name)))
                    used.differing_files = DIFFERING_LABEL in spec.labels
                    used.by_hand = exists(self._standalone_marker(name))
                    used.empty = all(map(self.is_standalone, users.get(name, ()))) and is_empty(self.path(name))
                    used.in_container = any(map(self.is_standalone, users.get(name, ())))
                    found.append(used)
        return sorted(found, key=lambda used: (used.used_at.ToNanoseconds(), used.name), reverse=True)

    def empty_data_volumes(self) -> list[str]:
        """The names of the named data volumes that are empty at this moment, even if tasks use them. Reads files."""
        return [each.name for each in self.named_data_volumes() if is_empty(self.path(each.name))]

    def is_local_and_empty(self, name: str, subpath: str = "") -> bool:
        """Whether the volume is a plain directory of this node that is empty, or has nothing at `subpath`. Reads
        files."""
        with suppress(OSError):
            path = self.path(name)
            return self.is_directory(name) and (
                is_empty(path) or (bool(subpath) and is_subpath_missing_or_empty(path, subpath))
            )
        return False

    def volumes_saved_before_repair(self, name: str) -> list[str]:
        """The names of the volumes `NAME.before-TIME` into which files of this node's copy were saved before a repair.

        A repair overwrites the files of a copy whose checksums differ from those in the volume `name`. Reads files."""
        earlier = (each for each in self._names() if each.rpartition(".")[0] == name)
        return [each for each in earlier if DIFFERING_LABEL in self._spec(each).labels]

    async def listed(self, *, sizes: bool, only: str = "") -> Sequence[control.VolumeOnNode]:
        """Describes every volume of the node, or `only` the one with that name. With `sizes`, it also counts their
        bytes.

        The field `tasks` has the ids of the containers that use a volume."""
        names, users = await asyncio.to_thread(lambda: (self._names(), self.all_users()))
        names = [name for name in names if only in ("", name)]
        found, counted = [], await self._sizes(names) if sizes else {}
        for name in names:
            volume = control.VolumeOnNode(spec=self._spec(name), mountpoint=str(self.path(name)))
            try:
                made = self._spec_file(name) if exists(self._spec_file(name)) else self.path(name)
                volume.created_at.CopyFrom(timestamp(made.stat().st_mtime))
                volume.used_at.CopyFrom(timestamp(self._used_at(name)))
            except FileNotFoundError:
                continue  # it was removed meanwhile
            volume.tasks.extend(users.get(name, ()))
            if (size := counted.get(name)) is not None:
                volume.size_bytes = size
            found.append(volume)
        return found

    async def size(self, name: str) -> int | None:
        """How many bytes a volume has. None if a plugin stores it, or if counting its files takes too long."""
        if self.plugin_of(name):
            return None
        with suppress(DeadlineExceeded):
            (size,) = await tree_sizes([self.path(name)])
            return size
        return None

    def remove_records_of_interrupted_changes(self) -> None:
        """Removes the records of volumes whose creation or removal a crash interrupted. Call this before any is created.

        The spec of a plugin's volume stays, because it is needed to remove the volume from the plugin."""
        for path in (self._directory / SCRATCH).glob(f"*/*{_IN_SCRATCH}"):
            with suppress(OSError):  # a failing disk must not keep swarmd from starting
                if path.stem not in self._names() and not self.plugin_of(path.stem):
                    self._remove_spec_and_markers(path.stem)

    async def _sizes(self, names: Sequence[str]) -> Mapping[str, int | None]:
        """The size of each volume in bytes, except for volumes of plugins.

        If one joint count times out, each volume is counted with its own timeout. So a huge volume does not hide the
        other sizes."""
        local = [name for name in names if not self.plugin_of(name)]
        with suppress(DeadlineExceeded):
            sizes = await tree_sizes([self.path(name) for name in local], timeout=JOINT_COUNT_TIMEOUT, rule="apart")
            return dict(zip(local, sizes, strict=True))
        return {name: await self.size(name) for name in local}

    def _names(self) -> list[str]:
        if not is_dir(self._directory):
            return []
        names = os.listdir(self._directory)  # noqa: PTH208 – a Path is slow to build
        return sorted(name for name in names if not name.startswith(".") and name != _NOT_A_VOLUME)

    def _spec(self, name: str) -> types.VolumeSpec:
        """Reads the volume's spec. If the spec file is missing or damaged, the result has only the volume's name.

        An earlier release may have written no file, or one that a power cut left empty."""
        spec = types.VolumeSpec()
        with suppress(FileNotFoundError, DecodeError):
            spec = types.VolumeSpec.FromString(self._spec_file(name).read_bytes())
        spec.name = name
        return spec

    def _write_spec(self, spec: types.VolumeSpec) -> None:
        durable.make_directory(self._directory)
        durable.write_atomically(self._spec_file(spec.name), spec.SerializeToString())

    def _remove_spec_and_markers(self, name: str) -> None:
        for record in (self._spec_file, self._last_use_marker, self._standalone_marker, self._restored_marker):
            record(name).unlink(missing_ok=True)

    @staticmethod
    def _place_in_scratch(directory: Path, name: str) -> Path:
        """Where a volume is during its creation or removal. After a crash, this path says which volume it was."""
        return directory / f"{name}{_IN_SCRATCH}"

    def _spec_file(self, name: str) -> Path:
        return self._directory / f".{name}.spec"

    def _last_use_marker(self, name: str) -> Path:
        return self._directory / f".{name}.used"

    def _standalone_marker(self, name: str) -> Path:
        return self._directory / f".{name}.by-hand"

    def _restored_marker(self, name: str) -> Path:
        return self._directory / f".{name}.restored-empty"

    def _estimate_last_use(self, name: str) -> float:
        """Estimates when the volume was last used: the recorded time, or the ctime of a file if that is later."""
        newest, root = 0.0, self.path(name)
        with suppress(OSError):  # another container may remove files meanwhile
            newest = self._used_at(name)
            for path in chain([root], islice(root.rglob("*"), MAX_EXAMINED)):
                newest = max(newest, path.lstat().st_ctime)
        return newest

    def _record_time_of_use(self, name: str, at: float | None = None) -> None:
        """Records that a task or a restore used a named volume at the time `at`, by default now.

        The scheduler places new services by this time. The volume also loses its mark as one that was created by hand."""
        if _REPORTED.fullmatch(name):
            with suppress(OSError):  # a full disk must not keep a container from stopping
                self._standalone_marker(name).unlink(missing_ok=True)
                self._last_use_marker(name).touch()
                if at is not None:
                    os.utime(self._last_use_marker(name), (at, at))

    def _used_at(self, name: str) -> float:
        """The recorded time of the volume's last use. Without a record, the mtime of its spec file, or else of its directory.

        Raises FileNotFoundError if the volume does not exist."""
        noted = (path for path in (self._last_use_marker(name), self._spec_file(name)) if exists(path))
        return next(noted, self.path(name)).stat().st_mtime


def is_named_volume(name: str) -> bool:
    """Whether a user chose the name of the volume."""
    return bool(_REPORTED.fullmatch(name))


def is_empty(directory: Path) -> bool:
    """Whether the directory has no entries. Raises OSError."""
    with os.scandir(directory) as entries:
        return next(entries, None) is None
