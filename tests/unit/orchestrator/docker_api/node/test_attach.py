"""`docker attach`, with a monitor that is a socket of this test."""

import asyncio
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import DeadlineExceeded
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker_api.node.attach import routes
from orchestrator.docker_api.node.monitor import Attachment
from tests.support.docker_api.calls import api_with, document


class Client:
    """A connection that a response has taken over."""

    def __init__(self, *typed: bytes) -> None:
        self._typed = list(typed)
        self.heard = b""

    async def read(self) -> bytes:
        return self._typed.pop(0) if self._typed else b""

    async def write(self, data: bytes) -> None:
        self.heard += data


def node(path: Path, *, terminal: bool, started: asyncio.Event) -> Any:
    async def attach(requests: Any) -> AsyncIterator[containers.AttachResponse]:
        assert (await anext(requests)).reference == "web"
        yield containers.AttachResponse(id="a" * 64, terminal=terminal, stdin=True)
        await started.wait()
        yield containers.AttachResponse(socket=str(path), control=str(path))
        assert (await anext(requests)).connected

    return SimpleNamespace(containers=SimpleNamespace(Attach=attach, ReportEvent=AsyncMock()))


async def session(
    tmp_path: Path,
    client: Client,
    *,
    terminal: bool = False,
    ends: bool = True,
    query: str = "stdin=1&stdout=1&stderr=1",
) -> bytes:
    """What the container gets, which writes to both of its outputs and then exits."""
    started, path = asyncio.Event(), tmp_path / "attach"
    api = api_with(routes, node(path, terminal=terminal, started=started))
    answer = await document(api, "POST", f"/containers/web/attach?stream=1&{query}", headers={"upgrade": "tcp"})
    assert answer.status == "101 UPGRADED"
    assert answer.takeover is not None
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as listener:
        listener.bind(str(path))
        listener.listen()
        carrying = asyncio.create_task(answer.takeover(client))  # type: ignore[arg-type]
        started.set()
        listener.setblocking(False)
        monitor, _ = await asyncio.get_running_loop().sock_accept(listener)
        with monitor:
            monitor.setblocking(False)
            heard = b""
            while data := await asyncio.get_running_loop().sock_recv(monitor, 4096):
                heard += data
            if ends:
                monitor.send(b"\x02out")
                monitor.send(b"\x03err")
        await carrying
        return heard


async def test_output_comes_in_frames_after_the_end_of_the_input(tmp_path: Path) -> None:
    client = Client(b"ls\n", b"exit\n")
    assert await session(tmp_path, client) == b"ls\nexit\n"
    assert client.heard == b"\x01\0\0\0\0\0\0\x03out\x02\0\0\0\0\0\0\x03err"


async def test_a_client_chooses_its_streams(tmp_path: Path) -> None:
    client = Client()
    await session(tmp_path, client, query="stdin=1&stderr=1")
    assert client.heard == b"\x02\0\0\0\0\0\0\x03err"


async def test_the_detach_keys_end_the_connection_but_not_the_container(tmp_path: Path) -> None:
    client = Client(b"ls\n\x10\x11more")
    assert await session(tmp_path, client, terminal=True, ends=False) == b"ls\n"
    assert client.heard == b""


async def test_a_client_that_read_too_slowly_is_notified_that_output_is_missing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Attachment, "read", AsyncMock(side_effect=DeadlineExceeded("too slow")))
    client = Client()
    await session(tmp_path, client, ends=False, query="stdout=1&stderr=1")
    assert client.heard == b"\x02\0\0\0\0\0\0\x10Error: too slow\n"
