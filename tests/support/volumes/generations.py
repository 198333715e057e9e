"""One node's volume `data`, and the managers' record of its generation."""

from pathlib import Path

from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types

from agent.host.layout import ContainerOwner, Directories
from agent.volumes.copies import VolumeMetadata, write_metadata
from agent.volumes.replication.generations import put_chosen_files_into_use
from agent.volumes.store import VolumeStore
from tests.support.clock import ManualClock

CLOCK = ManualClock()
COPIED_AT = timestamp(500_000.0)
STANDALONE, OTHER = "a" * 64, "b" * 64


def volume(generation: int, **fields: object) -> types.Volume:
    return types.Volume(
        id="v1",
        spec=types.VolumeSpec(name="data", copies=types.VolumeCopies(count=1)),
        home=types.VolumeHome(node_id="n2", generation=generation, **fields),  # type: ignore[arg-type]
        copies=[types.VolumeCopy(node_id="n1")],
    )


class Node:
    def __init__(self, directory: Path) -> None:
        directories = Directories(directory / "state", directory / "run")
        for container_id in (STANDALONE, OTHER):
            directories.container(container_id, ContainerOwner.STANDALONE).mkdir(parents=True, exist_ok=True)
        self.store = VolumeStore(directories)
        self.place = self.store.path("data")

    def write(self, content: str) -> None:
        self.place.mkdir(parents=True)
        (self.place / "note").write_text(content)

    def receive(self, content: str, volume_id: str = "v1") -> None:
        files = self.store.copies.complete_directory("data")
        files.mkdir(parents=True)
        (files / "note").write_text(content)
        about = VolumeMetadata(volume="data", volume_id=volume_id, generation=1, contents_at=COPIED_AT)
        write_metadata(files.parent / "about", about)

    async def activate(self, wanted: types.Volume) -> str:
        """Returns what a container would find."""
        await put_chosen_files_into_use(self.store, wanted, "n2", CLOCK)
        return (self.place / "note").read_text() if self.place.exists() else ""
