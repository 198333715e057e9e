"""The process of a node's API sleeps between clients, and exits only when it is told to."""

import asyncio
import os
import socket
import sys
from pathlib import Path

import pytest
from swarm.basics.names import CONTROL_SOCKET

from tests.support.managers.api import ServedApi
from tests.support.waiting import until

HASTY = """
import asyncio
from orchestrator.docker_api import __main__ as api
api.TIDY_DELAY = api.IDLE = 0.05
asyncio.run(api.serve())
"""


async def status_of_nodes(path: Path) -> bytes:
    reader, writer = await asyncio.open_unix_connection(path)
    writer.write(b"GET /nodes HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n")
    try:
        return (await reader.read()).split()[1]
    finally:
        writer.close()


def threads_of(pid: int) -> int:
    return len(list(Path(f"/proc/{pid}/task").iterdir()))


@pytest.mark.slow
async def test_an_idle_process_stays_without_the_threads_of_grpc(tmp_path: Path) -> None:
    path = tmp_path / "docker.sock"
    with ServedApi(tmp_path / CONTROL_SOCKET), socket.create_server(str(path), family=socket.AF_UNIX) as listening:
        ready = os.pipe()
        options = "--run-dir", str(tmp_path), "--socket-fd", str(listening.fileno()), "--ready-fd", str(ready[1])
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", HASTY, *options, pass_fds=(listening.fileno(), ready[1])
        )
        try:
            for _ in range(2):
                assert await status_of_nodes(path) == b"200"
                await until(lambda: threads_of(process.pid) == 1)
        finally:
            process.terminate()
            for descriptor in ready:
                os.close(descriptor)
        assert await process.wait() == 0
