"""Runs the `volume` commands against a manager and the real volumes of two nodes."""

import io
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import grpc
import pytest
from swarm.basics.clock import SystemClock
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import node_pb2_grpc
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import VolumeUsers

from agent.host.layout import Directories
from agent.services.volumes import NodeVolumesService
from agent.volumes.replication.freezing import Freezer
from agent.volumes.store import VolumeStore
from orchestrator.cli import main
from orchestrator.core.store import Create
from tests.support.agents.fakes import FakeRuntime
from tests.support.managers.api import ServedApi, web

STANDALONE = "c" * 64


@dataclass
class Result:
    code: int
    output: bytes
    errors: str


class Swarm:
    """`run` runs a command line. Nodes m1 and w1 have agents; `nodes` holds their volumes."""

    def __init__(self, directory: Path, capture: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch) -> None:
        self._directory, self._capture, self._monkeypatch = directory, capture, monkeypatch
        self.runtime = FakeRuntime()
        self._servers: list[RpcServer] = []
        self.nodes = {
            name: VolumeStore(Directories(directory / name, directory / name / "run"), release_timeout=0.1)
            for name in ("m1", "w1")
        }

    def channel(self, node: types.Node) -> grpc.aio.Channel:
        return open_local(self._directory / f"{node.id}.sock")

    async def start(self, api: ServedApi) -> None:
        self.api = api
        for name, volumes in self.nodes.items():
            server = RpcServer()
            node_pb2_grpc.add_NodeVolumesServicer_to_server(self._service(volumes), server.server)
            server.listen_unix(self._directory / f"{name}.sock")
            await server.start()
            self._servers.append(server)
        await self.add_node("w1", 2)

    def _service(self, volumes: VolumeStore) -> NodeVolumesService:
        no_users = AsyncMock(return_value=VolumeUsers())
        return NodeVolumesService(volumes, Freezer(self.runtime, self._directory / "frozen"), SystemClock(), no_users)

    async def add_node(self, name: str, number: int) -> None:
        node = types.Node(id=name, number=number, description=types.NodeDescription(hostname=name))
        await self.api.api.transactions.commit([Create(node)])

    async def stop(self) -> None:
        for server in self._servers:
            await server.stop(0)

    def make(self, node: str, name: str, task: str = "t0") -> Path:
        """A task, or the container STANDALONE, has used the volume and is gone."""
        if task == STANDALONE:
            (self._directory / node / "engine/containers" / task).mkdir(parents=True, exist_ok=True)
        self.api.run(self.nodes[node].provide(task, types.VolumeSpec(name=name), None))
        self.api.run(self.nodes[node].release(task))
        return self._directory / node / "volumes" / name

    def run(self, *words: str, stdin: bytes = b"", is_terminal: bool = False) -> Result:
        self._capture.readouterr()
        self._monkeypatch.setattr("sys.stdin", SimpleNamespace(buffer=io.BytesIO(stdin), isatty=lambda: is_terminal))
        code = main.run(["--host", self.api.host, *words])
        captured = self._capture.readouterr()
        return Result(code, captured.out, captured.err.decode())

    def names(self, *filters: str) -> list[str]:
        words = [word for each in filters for word in ("--filter", each)]
        return self.run("volume", "ls", "-q", *words).output.decode().split()


@pytest.fixture
def swarm(
    tmp_path: Path, capsysbinary: pytest.CaptureFixture[bytes], monkeypatch: pytest.MonkeyPatch
) -> Iterator[Swarm]:

    made = Swarm(tmp_path, capsysbinary, monkeypatch)
    with ServedApi(tmp_path / "control.sock", made.channel) as api:
        api.run(made.start(api))
        yield made
        api.run(made.stop())


def mounting(name: str, volume: str) -> types.ServiceSpec:
    spec = web(name)
    spec.labels["swarm.database"] = "false"
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=volume, target="/data")
    return spec
