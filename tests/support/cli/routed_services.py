"""Runs commands for services and their routes against a real manager, whose agent knows the ports of images."""

import asyncio
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.specs.https.routes import show_route
from swarm.v1 import node_pb2 as node
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.core.controllers.reaper import reap_service
from orchestrator.core.store import Update, copy_of
from tests.support.managers.api import ServedApi

EXPOSED = {"web": ["8080/tcp", "53/udp"], "next": ["3000"], "none": [], "two": ["80/tcp", "443/tcp"]}


class Swarm:
    """One manager. It is also the channel to its agent."""

    def __init__(self, directory: Path, capsys: pytest.CaptureFixture[str]) -> None:
        self.served: ServedApi = ServedApi(directory / "control.sock", lambda _: self)  # type: ignore[arg-type,return-value]
        self.directory, self._capsys = directory, capsys
        self.knowing = "Resolve"  # the method that knows the images
        self.program = ""  # that listens on port 443

    def unary_unary(self, path: str, **_: Any) -> Any:
        async def call(request: Any, timeout: float) -> Any:
            method = path.rpartition("/")[2]
            if method == "FindPortConflicts":
                conflict = types.PortConflict(port=443, program=self.program)
                return system.PortConflictsResponse(conflicts=[conflict] if self.program else [])
            if method != self.knowing:
                raise grpc.aio.AioRpcError(grpc.StatusCode.NOT_FOUND, grpc.aio.Metadata(), grpc.aio.Metadata(), "no")
            config = json.dumps({"ExposedPorts": dict.fromkeys(EXPOSED[re.split("[:@]", request.reference)[0]])})
            return (node.ResolveImageResponse if method == "Resolve" else node.InspectImageResponse)(config=config)

        return call

    unary_stream = stream_unary = stream_stream = unary_unary

    def run(self, line: str, *, fails: bool = False) -> str:
        """Returns stdout and stderr."""
        code = main.run(["-H", self.served.host, *line.split()])
        out, err = self._capsys.readouterr()
        assert bool(code) == fails, out + err
        return " ".join((out + err).split()) if fails else out + err

    def file(self, data: bytes | str) -> Path:
        path = self.directory / "file"
        path.write_bytes(data.encode() if isinstance(data, str) else data)
        return path

    def service(self, name: str) -> types.Service:
        found = self.served.api.snapshot.services.by_name(name)
        assert found is not None
        return found

    def routes(self, name: str) -> list[str]:
        return sorted(map(show_route, self.service(name).spec.routes))

    def set_node(self, state: types.NodeState.ValueType) -> None:
        changed = copy_of(self.served.api.snapshot.nodes["m1"])
        changed.status.state = state
        self.served.commit([Update(changed)])


@pytest.fixture
def swarm(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Swarm]:
    made = Swarm(tmp_path, capsys)
    with made.served:
        made.served.api.images.update({name: f"sha256:{number:064}" for number, name in enumerate(EXPOSED)})
        made.set_node(types.NODE_STATE_READY)
        yield made


@pytest.fixture
def reaper(swarm: Swarm) -> Iterator[None]:
    """Ends the removal of services. A deployment that prunes waits for that."""
    api = swarm.served.api

    async def reap() -> None:
        with api.store.watch()[1] as watch:
            async for _ in watch:
                while removed := next((each for each in api.snapshot.services if each.removing), None):
                    await api.transactions.commit(reap_service(api.snapshot, removed.id).changes)

    async def start() -> asyncio.Task[None]:
        return asyncio.create_task(reap())

    task = swarm.served.run(start())
    yield
    swarm.served.run(cancel_and_wait(task))
