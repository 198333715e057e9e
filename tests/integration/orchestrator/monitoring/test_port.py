"""The monitoring port, with the settings that `monitoring scrape-config` gives to an outside Prometheus."""

import asyncio
import http.client
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.monitoring.scrapes import TASK_TARGETS
from swarm.monitoring.service import MetricsService
from swarm.rpc.channels import open_local
from swarm.rpc.servers import RpcServer
from swarm.v1.monitoring_pb2_grpc import add_MetricsServicer_to_server

from orchestrator.core.identity.monitoring import token_for_task_metrics
from orchestrator.lab.monitoring import PROGRAM
from orchestrator.prometheus.monitoring_port import MonitoringPort
from tests.support.cli.releases import Swarm
from tests.support.https.proxy_node import reserved_port
from tests.support.lab import TestLab
from tests.support.managers.api import ServedApi
from tests.support.programs import program
from tests.support.prometheus import Prometheus, hurried
from tests.support.waiting import eventually


@pytest.fixture
def port() -> Iterator[int]:
    with reserved_port() as number:
        yield number


@pytest.fixture
def swarm(port: int, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> Iterator[Swarm]:
    """The agent of its only node responds, and the manager does not."""

    async def serve() -> None:
        agent = RpcServer()
        add_MetricsServicer_to_server(MetricsService(lambda: asyncio.sleep(0, b"umbrellas 3\n")), agent.server)
        agent.listen_unix(tmp_path / "agent")
        await agent.start()
        try:
            async with open_local(tmp_path / "agent") as up, open_local(tmp_path / "none") as down:
                store = served.api.store
                await MonitoringPort("127.0.0.1", port, store, to_agent=lambda _: up, to_manager=lambda _: down).run()
        finally:
            await agent.stop(0)

    async def start() -> asyncio.Task[None]:
        return asyncio.create_task(serve())

    with ServedApi(tmp_path / "api") as served:
        serving = served.run(start())
        yield Swarm(served, tmp_path, capsys)
        served.run(cancel_and_wait(serving))


def status(port: int, token: str, path: str = "/metrics/agent?node=m1") -> int:
    """0 if the port is closed."""
    context = ssl._create_unverified_context()
    with closing(http.client.HTTPSConnection("127.0.0.1", port, timeout=30, context=context)) as connection:
        try:
            connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
        except ConnectionRefusedError:
            return 0
        return connection.getresponse().status


def test_only_the_current_token_opens_the_port(swarm: Swarm, port: int) -> None:
    former = former_own = ""
    for _ in range(2):
        eventually(lambda: status(port, "") == 0)
        swarm.run("monitoring scrape-config")
        token = swarm.api.snapshot.cluster.monitoring.token
        assert eventually(partial(status, port, token)) == 200
        assert status(port, former) == status(port, former, "/sd/nodes") == 401
        assert status(port, token, "/metrics/agent?node=other") == 404
        assert status(port, token, "/metrics/manager?node=m1") == 502
        own = token_for_task_metrics(swarm.api.snapshot.cluster.monitoring)
        assert status(port, own) == status(port, own, TASK_TARGETS) == 200
        assert status(port, token, TASK_TARGETS) == 404 and status(port, former_own, TASK_TARGETS) == 401
        swarm.run("monitoring disable")
        former, former_own = token, own


@pytest.mark.slow
@pytest.mark.parametrize("form", ["printed", "files"])
def test_an_outside_prometheus_reads_the_nodes(
    swarm: Swarm, port: int, tmp_path: Path, form: str, programs: Path
) -> None:
    command = f"monitoring scrape-config --address 127.0.0.1:{port}"
    if form == "printed":
        is_too_old = programs == Path(PROGRAM).parent
        binary = program("prometheus", "monitoring") if is_too_old else programs / "prometheus"
        file = tmp_path / "prometheus.yml"
        file.write_text(swarm.run(command).partition("The token")[0])
    else:
        binary, file = programs / "prometheus", tmp_path / "files/prometheus.yml"
        swarm.run(f"{command} --output {file.parent}")
    file.write_text(hurried(file.read_text()))
    with reserved_port() as web:
        flags = f"--config.file={file}", f"--web.listen-address=127.0.0.1:{web}", f"--storage.tsdb.path={tmp_path}/data"
        with subprocess.Popen([binary, *flags]) as process:
            try:
                prometheus = Prometheus(lambda path: TestLab.fetch(f"http://127.0.0.1:{web}{path}"))
                eventually(lambda: prometheus.ask('umbrellas{instance="host1", job="swarm-agent"} == 3'), timeout=120)
            finally:
                process.kill()
