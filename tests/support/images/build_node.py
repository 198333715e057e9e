"""An image store with a build context, which must leave nothing behind. It needs root."""

import shutil
from pathlib import Path
from typing import Any

import pytest
from swarm.host.mount_table import mount_points
from swarm.v1.builds_pb2 import BuildOptions

from agent.images.store import BuildahImages
from agent.runtime import cgroups
from tests.support.building import Built, build_with

SHELL = 'FROM scratch AS shell\nCOPY busybox /bin/\nRUN --network=none ["/bin/busybox", "--install", "-s", "/bin"]\n'
_TEMPORARY = ("state/build-work", "state/images-temporary", "run/builds")
TAG = "localhost/app:latest"


class Node:
    """An image store and one build context."""

    def __init__(self, directory: Path, **options: Any) -> None:
        self.directory, self.context = directory, directory / "context"
        self.context.mkdir(exist_ok=True)
        shutil.copy(shutil.which("busybox") or "/bin/busybox", self.context / "busybox")
        self.cgroup = f"/{directory.name}"
        self.restart(**options)

    def restart(self, **options: Any) -> None:
        places = [self.directory / name for name in ("state", "run", "tls")]
        self.images = BuildahImages(*places, cgroup_parent=self.cgroup, **options)  # type: ignore[arg-type]

    def write(self, text: str, start: str = SHELL) -> None:
        (self.context / "Dockerfile").write_text(start + text)

    async def build(self, text: str, start: str = SHELL, **options: Any) -> Built:
        self.write(text, start)
        return await build_with(self.images, self.context, **{"tags": [TAG], **options})

    async def run(self, command: str, **options: Any) -> str:
        """The output of a RUN step."""
        return (await self.build(f"RUN {command}\n", output=BuildOptions.OUTPUT_NONE, **options)).output

    async def files(self, name: str = TAG) -> dict[str, tuple[int, int, bytes]]:
        """The mode, owner and content of each file of a stored image, except busybox."""
        root = await self.images.mount("look", await self.images.ensure(name))
        try:
            found = {str(path.relative_to(root)): path for path in root.rglob("*")}
            return {name: _described(path) for name, path in found.items() if name.split("/")[0] != "bin"}
        finally:
            await self.images.discard("look")

    def leftovers(self) -> list[object]:
        entries = list((self.directory / "state/build-cache").glob("*"))
        groups = cgroups.group_paths(cgroups.hierarchies(), self.cgroup, "")
        return [
            *mount_points(self.directory / "state"),
            *(path for name in _TEMPORARY for path in (self.directory / name).glob("*")),
            *(path for path in entries if not (path / "entry.json").exists()),
            *(path for group in groups for path in group.glob("build-*")),
            # The cache syncs in the background, whenever it has new entries.
            *(line for line in command_lines() if str(self.directory) in line and not line.startswith("sync ")),
        ]  # fmt: skip


def _described(path: Path) -> tuple[int, int, bytes]:
    status = path.lstat()
    content = bytes(path.readlink()) if path.is_symlink() else path.read_bytes() if path.is_file() else b""
    return status.st_mode, status.st_uid, content


def command_lines() -> list[str]:
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            found.append(path.read_bytes().replace(b"\0", b" ").decode(errors="replace"))
        except OSError:
            continue
    return found


@pytest.fixture
def node(base: Path) -> Any:
    made = Node(base)
    yield made
    left = made.leftovers()
    cgroups.remove_parent(cgroups.hierarchies(), made.cgroup)
    assert left == []
