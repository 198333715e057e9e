"""A volume and its copy on another node, with the real service and rsync between them."""

import asyncio
import os
import stat
import tempfile
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest
from swarm.basics.clock import timestamp
from swarm.rpc.channels import open_channel
from swarm.rpc.servers import RpcServer
from swarm.v1 import types_pb2 as types
from swarm.v1.copies_pb2 import CopyTransfer
from swarm.v1.copies_pb2_grpc import add_NodeCopiesServicer_to_server

from agent.host.disk import scratch
from agent.volumes.blocks.patches import PatchBaseline
from agent.volumes.copies import CopyStore
from agent.volumes.file_lists import write_list
from agent.volumes.listing import SettledFiles
from agent.volumes.replication import transfer
from agent.volumes.replication.capture import Limits
from agent.volumes.replication.service import NodeCopiesService
from agent.volumes.replication.transfer import CopyTarget, PassState, send
from tests.support.managers.certificates import WORKER, TestAuthority

AUTHORITY = TestAuthority()
LONG_AGO, NOW = 1_000_000.0, 2_000_000.0
TICK = 0.02  # seconds; longer than a tick of the kernel


class Copying:
    """The volume `data` of node n1, and its copy on n2."""

    def __init__(self, directory: Path) -> None:
        self.source = directory / "source"
        self.source.mkdir()
        self.scratch = lambda: scratch(self.source.with_name("scratch"))
        self.copies = CopyStore(directory)
        self.volume = types.Volume(
            spec=types.VolumeSpec(name="data"),
            home=types.VolumeHome(node_id="n1", generation=1),
            copies=[types.VolumeCopy(node_id="n2")],
        )
        self.service = NodeCopiesService(self.copies, "n2", lambda: [self.volume])
        self.port = 0
        self.baseline = PatchBaseline()
        self.limits = Limits()
        self.stall_timeout = transfer.STALL_TIMEOUT

    def limit(self, **values) -> None:
        self.limits = replace(self.limits, **values)

    @property
    def copied(self) -> Path:
        return self.copies.complete_directory("data")

    def write(self, name: str, content: str | bytes, *, at: float = LONG_AGO) -> Path:
        path = self.source / name
        path.parent.mkdir(exist_ok=True)
        path.write_bytes(content if isinstance(content, bytes) else content.encode())
        os.utime(path, (at, at))
        return path

    async def send(self, *, sender: str = "n1", complete: bool = True, settled: bool = True, at: float = NOW) -> int:
        start = CopyTransfer.Start(volume="data", generation=1)
        if complete:
            start.contents_at.CopyFrom(timestamp(at))
        with tempfile.TemporaryFile() as listing:
            await write_list(self.source, SettledFiles(time.time() + (60 if settled else -60)), listing)
            steps = PassState(listing)
            steps.go.set()
            steps.valid.set()
            async with asyncio.timeout(20):
                return await send(self.target(sender), start, self.source, steps, changing=not complete)

    def target(self, sender: str = "n1") -> CopyTarget:
        material = AUTHORITY.node(sender, WORKER)
        return CopyTarget(
            "node n2",
            lambda **how: open_channel(f"127.0.0.1:{self.port}", material, "n2", **how),
            None,
            self.stall_timeout,
        )


@pytest.fixture
async def copying(tmp_path: Path) -> AsyncIterator[Copying]:
    copying = Copying(tmp_path)
    server = RpcServer()
    add_NodeCopiesServicer_to_server(copying.service, server.server)
    material = AUTHORITY.node("n2", WORKER)
    copying.port = server.listen_tls("127.0.0.1:0", lambda: material)
    await server.start()
    yield copying
    await server.stop()


def described(root: Path) -> dict[Path, object]:
    found: dict[Path, object] = {}
    first_names: dict[int, Path] = {}
    for path in [root, *sorted(root.rglob("*"))]:
        status, name = path.lstat(), path.relative_to(root)
        content = path.readlink() if path.is_symlink() else stat.S_ISREG(status.st_mode) and hash(path.read_bytes())
        found[name] = status.st_mode, status.st_uid, first_names.setdefault(status.st_ino, name), content
    return found


def times(root: Path) -> dict[Path, int]:
    return {path.relative_to(root): path.lstat().st_mtime_ns for path in (root, *root.rglob("*"))}
