"""A real Prometheus with a stored history, and the way from a manager to it."""

import asyncio
import subprocess
import urllib.error
import urllib.request
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple

from swarm.identity.peers import LOCAL_PEER, Peer, Role
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1.dashboards_pb2 import Dashboard, DashboardRequest, PrometheusRequest, PrometheusResponse
from swarm.v1.monitoring_pb2_grpc import NodeUsageServicer, add_NodeUsageServicer_to_server

from orchestrator.api.dashboards import prometheus as through_agents
from orchestrator.api.dashboards.reading import read_dashboard
from orchestrator.core.store import Snapshot
from orchestrator.monitoring.panels.model import SETTLING
from orchestrator.monitoring.settings import Yaml, as_yaml
from tests.support.https.proxy_node import reserved_port
from tests.support.monitoring.promtool import promtool


class Server(NamedTuple):
    address: str
    now: int  # of its last samples

    def get(self, target: str) -> str:
        try:
            with urllib.request.urlopen(f"http://{self.address}{target}", timeout=60) as response:
                return str(response.read().decode())
        except urllib.error.HTTPError as error:
            return error.read().decode()


@contextmanager
def running(programs: Path, directory: Path, now: int, history: Iterable[str], settings: Yaml) -> Iterator[Server]:
    """`history` has lines in the format OpenMetrics, up to `now`. The server may not be ready yet."""
    (directory / "history").write_text("".join((*history, "# EOF\n")))
    files = (f"{directory}/history", f"{directory}/data")
    promtool("tsdb", "create-blocks-from", "--max-block-duration=200h", "openmetrics", *files, programs=programs)
    (directory / "prometheus.yml").write_text(as_yaml(settings))
    with reserved_port() as port:
        made = Server(f"127.0.0.1:{port}", now)
        storage = (f"--storage.tsdb.{each}" for each in ("path=data", "retention.time=3w", "retention.size=2GB"))
        with subprocess.Popen(
            [programs / "prometheus", "--config.file=prometheus.yml", *storage, f"--web.listen-address={made.address}"],
            cwd=directory,
        ) as process:
            try:
                yield made
            finally:
                process.kill()


class Agent(NodeUsageServicer):
    """Passes requests on. tests/cluster/test_monitoring.py has the real one."""

    def __init__(self, server: Server, state: Snapshot) -> None:
        self._server, self._state = server, state
        self.through: through_agents.Prometheus
        self.breaks = "nothing"  # the requests that contain this
        self.requests = self.received = 0  # the second in bytes

    async def GetFromPrometheus(self, request: PrometheusRequest, context: Any) -> PrometheusResponse:
        text = await asyncio.to_thread(self._server.get, request.target.replace(self.breaks, "("))
        self.requests, self.received = self.requests + 1, self.received + len(text)
        return PrometheusResponse(body=text.encode())

    async def read(
        self, type_: str, name: str = "", seconds: int = 600, caller: Peer = LOCAL_PEER, **more: Any
    ) -> Dashboard:
        request = DashboardRequest(type=type_, name=name, seconds=seconds, **more)
        return await read_dashboard(self._state, self.through, caller, request, self._server.now + SETTLING)


@asynccontextmanager
async def agent_of(server: Server, state: Snapshot, directory: Path) -> AsyncIterator[Agent]:
    async with AsyncExitStack() as stack:
        # Only a manager may send queries of any length.
        made, rpc = Agent(server, state), RpcServer(with_rights=lambda peer: replace(peer, role=Role.MANAGER))
        add_NodeUsageServicer_to_server(made, rpc.server)
        rpc.listen_unix(directory / "agent")
        await rpc.start()
        stack.push_async_callback(rpc.stop, 0)
        channel = await stack.enter_async_context(open_local(directory / "agent"))
        made.through = through_agents.Prometheus(lambda _: channel)
        yield made
