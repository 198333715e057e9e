"""A task that starts slowly, and whose checks end as the test says."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

from swarm.network.addresses import split_address
from swarm.v1 import types_pb2 as types
from swarm.v1.dispatcher_pb2 import Endpoint, ServiceEndpoint

from agent.runtime.interface import ExecResult
from agent.session.mirror import Mirror
from tests.support.agents.fakes import FakeHost, make_revision, make_task, mirror_of
from tests.support.waiting import until

INGRESS = types.Network(id="net", spec=types.NetworkSpec(ingress=True))
CHECKED = {"readiness": {"test": ["CMD", "check"]}}


class Program(AsyncExitStack):
    """A task that opens `sockets` after 25 s. Its checks exit with `code`."""

    def __init__(self, path: Path, sockets: str = "", route: int = 0, expected: dict | None = None, **settings) -> None:
        super().__init__()
        self.host, self.code = FakeHost(path), 0
        self.began = self.host.clock.wall()
        found = [types.Listener(address=host, port=port) for host, port in map(split_address, sockets.split())]
        self.host.listeners = lambda: found if self.host.clock.wall() >= self.began + 25 else []
        self.host.runtime.exec = self._check
        task = make_task(attached=True)
        task.expected.CopyFrom(types.Expectation(**{"awaits_routes": bool(route), **(expected or {})}))
        service = ServiceEndpoint(network_id="net", service_id="s1", route_ports=[route] if route else [])
        self.task, self.service = task, service
        self.revision = make_revision(types.ContainerSpec(image="web", **settings))
        self.others: list[Endpoint] = []

    @property
    def mirror(self) -> Mirror:
        return mirror_of(self.revision, INGRESS, self.service, self.task, *self.others)

    async def _check(self, *_: object, timeout: float) -> ExecResult:
        return ExecResult(self.code, b"no database")

    async def start_agent(self) -> None:
        await self.aclose()
        self.tasks = self.host.supervisor()
        self.push_async_callback(self.tasks.close)
        await self.tasks.prepare_recovery()
        self.tasks.apply(self.mirror)

    async def status(self, wanted: Callable[[types.TaskStatus], object]) -> types.TaskStatus:
        await until(lambda: wanted(self.tasks.workers["t1"].status) and wanted(self.host.sink.last("t1")))
        return self.host.sink.last("t1")
