"""A syslog server, and a standalone container that logs to it."""

import asyncio
import socket
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from agent.standalone.containers import StandaloneContainers
from agent.standalone.controller import StandaloneController
from tests.support.agents.standalone import request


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
