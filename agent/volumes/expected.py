"""Remembers which volumes tasks have used on this node, so that a lost volume is not silently created again.

STATE/volumes may be a separate disk, which can be replaced or fail to mount. So the markers are stored outside of it: one
empty file for each volume. A volume is missing if it has a marker but no directory. Removing a volume removes its marker.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import run_shielded
from swarm.host import durable
from swarm.host.paths import exists


class ExpectedVolumes:
    """The names of the volumes that must exist on this node, stored as empty marker files in `directory`."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def add(self, name: str) -> None:
        with suppress(OSError):  # a full disk must not keep a container from starting
            self._directory.mkdir(exist_ok=True)
            (self._directory / name).touch()

    def __contains__(self, name: str) -> bool:
        return exists(self._directory / name)

    async def discard(self, name: str) -> bool:
        """Removes the volume's marker, so that the volume may be created empty. Returns whether it had one. Raises
        OSError."""
        if found := name in self:
            await run_shielded(asyncio.to_thread(durable.remove, self._directory / name))
        return found

    def missing(self, present: Collection[str]) -> list[str]:
        """The sorted names of the expected volumes that are not `present`."""
        return sorted({path.name for path in self._directory.glob("*")}.difference(present))

    def check_not_lost(self, name: str, node_id: str) -> None:
        """Raises FailedPrecondition if tasks have used a volume of this name here, so that creating it empty would hide a
        loss.

        `node_id` is empty outside of a swarm."""
        if name in self:
            command = f"swarmctl volume rm --node {node_id}" if node_id else "docker volume rm"
            raise FailedPrecondition(
                f"the volume {name} is missing on this node; bring its files back, or start empty: {command} {name}"
            )
