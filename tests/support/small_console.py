"""The console's pages without a lab. The manager's API and the agents' log service are real, and run in this process."""

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import grpc
from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import Document, Limits, Request
from swarm.http.server import HttpServer
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2_grpc import add_NodeAgentServicer_to_server

from agent.host.layout import ContainerOwner
from agent.services.logs import NodeAgentService
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.layout import finished
from orchestrator.console.site import UserSite
from orchestrator.core.store import Create
from tests.support.managers.api import ServedApi, web

RECORD = 8192  # bytes; conmon splits longer lines


@dataclass
class Container:
    """What the agent's log service needs of one."""

    short_name: str
    log_path: Path
    is_running: bool = True
    owner: ContainerOwner = ContainerOwner.TASK
    output_complete: asyncio.Event = field(default_factory=asyncio.Event)
    view: Any = field(default_factory=lambda: SimpleNamespace(spec=types.ServiceSpec()))

    def print(self, *lines: str, ago: float = 0.0) -> None:
        """All lines get the same time, as those that conmon reads together."""
        at = datetime.fromtimestamp(time.time() - ago, UTC).isoformat().encode()
        records = (
            b"%s stdout %s %s\n" % (at, b"P" if first + RECORD < len(text) else b"F", text[first : first + RECORD])
            for text in map(str.encode, lines)
            for first in range(0, len(text), RECORD)
        )
        with self.log_path.open("ab") as file:
            file.write(b"".join(records))


class Host:
    """A node. Its methods run on the API's event loop."""

    def __init__(self, socket: Path) -> None:
        self.containers: dict[str, Container] = {}
        self._socket = socket
        self.channel = open_local(socket)

    async def start(self) -> None:
        archive = SimpleNamespace(all=lambda: asyncio.sleep(0, []))
        backends = SimpleNamespace(clock=SimpleNamespace(wall=time.time), log_archive=archive)
        engine: Any = SimpleNamespace(get=self.containers.get, all=lambda _: (), backends=backends)
        self._server = RpcServer()
        add_NodeAgentServicer_to_server(NodeAgentService(engine), self._server.server)
        self._server.listen_unix(self._socket)
        await self._server.start()

    async def stop(self) -> None:
        await self._server.stop(0)


class SmallConsole:
    """It has the service `web`, and the workers w1 and w2."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.hosts: dict[str, Host] = {}
        self.served = ServedApi(directory / "control.sock", self._channel)
        self.site = UserSite(lambda: Session(Target(host=self.served.host).find(), failover_timeout=1))
        self.server, self.port = HttpServer(self._handle, Limits()), 0
        self._connections: set[asyncio.Task[Any]] = set()

    def url(self, path: str = "") -> str:
        return f"http://127.0.0.1:{self.port}/{path}"

    def add_task(self, slot: int, node: str) -> Container:
        service = self.served.call("GetService", control.GetRequest(reference="web")).summary.service
        task = types.Task(
            id=f"task{slot}", service_id=service.id, service_name="web", revision_id=service.revision_id, slot=slot,
            node_id=node, desired_state=types.TASK_STATE_RUNNING, status={"state": types.TASK_STATE_RUNNING},
        )  # fmt: skip
        container = self.hosts[node].containers[task.id] = Container(f"web.{slot}", self._directory / task.id / "log")
        container.log_path.parent.mkdir()
        container.log_path.touch()
        self.served.commit([Create(task)])
        return container

    async def add_hosts(self) -> None:
        self.served.api.clock.advance(time.time() - self.served.api.clock.wall())
        for number, name in enumerate(("w1", "w2"), start=2):
            self.hosts[name] = Host(self._directory / f"{name}.sock")
            await self.hosts[name].start()
            node = types.Node(id=name, number=number, description={"hostname": name})
            node.status.state = types.NODE_STATE_READY
            await self.served.api.transactions.commit([Create(node)])

    async def start(self) -> None:
        """Starts the web server, on the same port as before."""
        await self.server.start("127.0.0.1", self.port)
        self.port = self.server.port

    async def stop(self) -> None:
        """Also ends the open responses, as the end of the process would."""
        await self.server.stop()
        await cancel_and_wait(*self._connections)

    async def _handle(self, request: Request) -> Document:
        self._connections.update(filter(None, [asyncio.current_task()]))
        return finished(await self.site.handle(request, request.path[1:]), request)

    def _channel(self, node: types.Node) -> grpc.aio.Channel:
        if node.id not in self.hosts:
            raise Unavailable("this node has no agent")
        return self.hosts[node.id].channel


@contextmanager
def small_console(directory: Path) -> Iterator[SmallConsole]:
    console = SmallConsole(directory)
    with console.served as served:
        served.call("CreateService", control.CreateServiceRequest(spec=web()))
        served.run(console.add_hosts())
        served.run(console.start())
        try:
            yield console
        finally:
            served.run(console.stop())
            served.run(console.server.unused(0))
            console.site.close()
            for host in console.hosts.values():
                served.run(host.channel.close())
                served.run(host.stop())
