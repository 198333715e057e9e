"""The whole node daemon on a fake host, and a program that stands in for its Docker socket."""

import asyncio
import os
import random
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from swarm.basics.clock import SystemClock
from swarm.concurrency.supervision import Supervisor

from agent.daemon import Daemon
from agent.node.docker_socket import KEEPER, SERVER
from agent.node.options import Options
from tests.support.agents.fakes import FakeHost

# Serves one client, and says which process it is.
PROGRAM = """
import os, socket, sys
options = dict(zip(sys.argv[1::2], sys.argv[2::2]))
listening = socket.socket(fileno=int(options["--socket-fd"]))
listening.setblocking(True)
os.write(int(options["--ready-fd"]), b"ready\\n")
client, _ = listening.accept()
client.sendall(str(os.getpid()).encode())
"""


@pytest.fixture
def options(tmp_path: Path) -> Iterator[Options]:
    (tmp_path / "run").mkdir()
    yield Options(state=tmp_path / "state", run=tmp_path / "run", docker_socket=tmp_path / "docker.sock")
    for name in (KEEPER, SERVER):
        with suppress(FileNotFoundError, ProcessLookupError):
            os.kill(int((tmp_path / "run" / name).read_text().split()[0]), signal.SIGKILL)


async def answer(options: Options) -> bytes:
    assert options.docker_socket is not None
    reader, writer = await asyncio.open_unix_connection(options.docker_socket)
    try:
        return await reader.read()
    finally:
        writer.close()


def daemon_of(tmp_path: Path, supervisor: Supervisor | None = None, docker_socket: Path | None = None) -> Daemon:
    host = FakeHost(tmp_path)
    return Daemon(
        Options(state=tmp_path / "state", run=tmp_path / "run", metrics="", docker_socket=docker_socket),
        host.runtime,
        host.images,
        host.data_plane,  # type: ignore[arg-type]
        clock=SystemClock(),
        rng=random.Random(1),
        use_registry=lambda _: None,
        supervisor=supervisor or Supervisor("swarmd", host.clock, random.Random(1)),
    )
