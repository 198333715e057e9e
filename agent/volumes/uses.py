"""Records which containers use which volumes. Each container's directory has its list, so a restarted agent still knows."""

from functools import partial
from pathlib import Path

from swarm.host import durable

from agent.host.directory_cache import DirectoryCache
from agent.host.layout import ContainerOwner, Directories

_USED = "volumes"  # the file in a container's directory
_WRITES = "volumes-written"  # the same while a standalone container runs: those that are not read-only


class VolumeUses:
    """Records which containers use which volumes. All methods read or write files."""

    def __init__(self, directories: Directories) -> None:
        self._directories = directories
        parents = sorted(map(directories.containers, ContainerOwner))
        self._lists = [DirectoryCache(parent, partial(_used_by, parent)) for parent in parents]

    def is_standalone(self, container_id: str) -> bool:
        return self._directories.owner_of(container_id) is ContainerOwner.STANDALONE

    def record_use(self, container_id: str, name: str, *, writes: bool) -> None:
        """Records that the container uses the volume `name`. `writes` is recorded only for a standalone container."""
        for file in (_USED, _WRITES) if writes and self.is_standalone(container_id) else (_USED,):
            if name not in self._read_list(container_id, file):
                path = self._list_file(container_id, file)
                path.parent.mkdir(parents=True, exist_ok=True)
                try:
                    with path.open("a") as stream:
                        stream.write(f"{name}\n")
                finally:
                    self._invalidate_cache(container_id)
                if file == _USED and self.is_standalone(container_id):  # or a prune after a power cut takes the volume
                    durable.sync(path, path.parent)

    def record_writes_ended(self, container_id: str) -> None:
        """Notes that a standalone container has exited, and writes to no volume any more."""
        self._list_file(container_id, _WRITES).unlink(missing_ok=True)

    def record_uses_ended(self, container_id: str) -> None:
        """Records that the container uses no volume any more."""
        self._list_file(container_id, _USED).unlink(missing_ok=True)
        self._invalidate_cache(container_id)
        self.record_writes_ended(container_id)

    def used_by(self, container_id: str) -> set[str]:
        """The names of the volumes that the container uses."""
        return self._read_list(container_id, _USED)

    def written_by(self, container_id: str) -> set[str]:
        """The names of the volumes to which a standalone container may write."""
        return self._read_list(container_id, _WRITES)

    def users(self, name: str) -> list[str]:
        """The ids of the containers that mount the volume. Some may have exited."""
        return self.all_users().get(name, [])

    def all_users(self) -> dict[str, list[str]]:
        """The ids of the tasks and containers that use each volume."""
        found: dict[str, list[str]] = {}
        for lists in self._lists:
            for container_id, names in lists.all().items():
                for name in names:
                    found.setdefault(name, []).append(container_id)
        return found

    def _invalidate_cache(self, container_id: str) -> None:
        for lists in self._lists:
            lists.forget(container_id)

    def _list_file(self, container_id: str, file: str) -> Path:
        return self._directories.container(container_id, self._directories.owner_of(container_id)) / file

    def _read_list(self, container_id: str, file: str) -> set[str]:
        """The volume names in the container's list `file`. Empty if that file does not exist."""
        return _names_in(self._list_file(container_id, file))


def _used_by(parent: Path, container_id: str) -> set[str]:
    return _names_in(parent / container_id / _USED)


def _names_in(path: Path) -> set[str]:
    try:
        return set(path.read_text().split())
    except FileNotFoundError, NotADirectoryError:
        return set()
