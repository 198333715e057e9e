"""Records which containers use which volumes. Each container's directory has its list, so a restarted agent still knows."""

from pathlib import Path

from swarm.host import durable

from agent.host.layout import ContainerOwner, Directories

_USED = "volumes"  # the file in a container's directory
_WRITES = "volumes-written"  # the same while a standalone container runs: those that are not read-only


class VolumeUses:
    """Records which containers use which volumes. All methods read or write files."""

    def __init__(self, directories: Directories) -> None:
        self._directories = directories

    def is_standalone(self, container_id: str) -> bool:
        return self._directories.owner_of(container_id) is ContainerOwner.STANDALONE

    def record_use(self, container_id: str, name: str, *, writes: bool) -> None:
        for file in (_USED, _WRITES) if writes and self.is_standalone(container_id) else (_USED,):
            if name not in self._listed(container_id, file):
                path = self._list(container_id, file)
                path.parent.mkdir(parents=True, exist_ok=True)
                with path.open("a") as stream:
                    stream.write(f"{name}\n")
                if file == _USED and self.is_standalone(container_id):  # or a prune after a power cut takes the volume
                    durable.sync(path, path.parent)

    def stop_writing(self, container_id: str) -> None:
        """Notes that a standalone container has exited, and writes to no volume any more."""
        self._list(container_id, _WRITES).unlink(missing_ok=True)

    def stop_using(self, container_id: str) -> None:
        self._list(container_id, _USED).unlink(missing_ok=True)
        self.stop_writing(container_id)

    def used_by(self, container_id: str) -> set[str]:
        return self._listed(container_id, _USED)

    def written_by(self, container_id: str) -> set[str]:
        """The names of the volumes to which a standalone container may write."""
        return self._listed(container_id, _WRITES)

    def users(self, name: str) -> list[str]:
        """The ids of the containers that use the volume. Some may have exited."""
        return self.all_users().get(name, [])

    def all_users(self) -> dict[str, list[str]]:
        """The ids of the tasks and containers that use each volume."""
        found: dict[str, list[str]] = {}
        parents = map(self._directories.containers, ContainerOwner)
        for path in sorted(path for parent in parents for path in parent.glob(f"*/{_USED}")):
            for name in self.used_by(path.parent.name):
                found.setdefault(name, []).append(path.parent.name)
        return found

    def _list(self, container_id: str, file: str) -> Path:
        return self._directories.container(container_id, self._directories.owner_of(container_id)) / file

    def _listed(self, container_id: str, file: str) -> set[str]:
        try:
            return set(self._list(container_id, file).read_text().split())
        except FileNotFoundError:
            return set()
