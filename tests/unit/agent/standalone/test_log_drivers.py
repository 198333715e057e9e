"""The log driver of a standalone container sends each line once, over its runs and over restarts of the agent."""

import asyncio
import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from agent.standalone.containers import StandaloneContainers
from agent.standalone.controller import StandaloneController
from tests.support.agents.standalone import Host, request
from tests.support.waiting import until
from tests.unit.agent.standalone.test_containers import host

__all__ = ["host"]


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with TemporaryDirectory() as directory, socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as server:
        server.bind(f"{directory}/syslog")
        server.setblocking(False)
        yield server


async def started(agent: StandaloneContainers, server: socket.socket, **spec: object) -> StandaloneController:
    options = {"syslog-address": f"unixgram://{server.getsockname()}", "tag": "{{.Name}}{{.Service.Name}}"}
    await agent.create(request("web", task={"log": {"name": "syslog", "options": options}}, **spec))
    controller = agent.find("web")
    await controller.start()
    return controller


def write(controller: StandaloneController, text: str, *, whole: bool = True) -> None:
    with Path(controller.record.log_path).open("a") as log:
        log.write(f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%S.%f}000+00:00 stdout {'F' if whole else 'P'} {text}\n")


async def received(server: socket.socket) -> str:
    async with asyncio.timeout(10):
        message = (await asyncio.get_running_loop().sock_recv(server, 4096)).decode()
    assert " web" in message
    return message.split()[-1]


async def test_each_line_is_sent_once(host: Host, server: socket.socket) -> None:
    before = await host.agent()
    controller = await started(before, server)
    write(controller, "unfinished", whole=False)
    await controller.stop()
    assert await received(server) == "unfinished"
    await controller.start()
    write(controller, "second-run")
    await controller.stop()
    assert await received(server) == "second-run"
    await until(lambda: not controller.container.needs_log)
    await controller.start()
    await before.close()
    write(controller, "without-agent")
    await (await host.agent()).find("web").stop()
    assert await received(server) == "without-agent"


async def test_the_next_agent_sends_the_rest_of_an_exited_container(host: Host, server: socket.socket) -> None:
    before = await host.agent()
    controller = await started(before, server)
    await controller.stop()
    await before.close()
    write(controller, "unsent")
    await host.agent()
    assert await received(server) == "unsent"


async def test_a_container_is_removed_after_its_last_line_is_sent(host: Host, server: socket.socket) -> None:
    controller = await started(await host.agent(), server, auto_remove=True)
    write(controller, "last")
    host.runtime.end(controller.id, 0)
    await controller.container.until(lambda: controller.container.is_removed)
    assert await received(server) == "last"
