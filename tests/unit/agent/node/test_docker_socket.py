"""Docker's clients find this host, also while the process that answers them or `swarmd` restarts."""

import asyncio
import logging
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from agent.node.docker_socket import KEEPER, SERVER, DockerSocket
from agent.node.options import Options
from agent.node.stand_in import stand_in
from tests.support.agents.daemons import PROGRAM, answer, options
from tests.support.waiting import idle, until

__all__ = ["options"]

# Serves all clients of both sockets.
LASTING = """
import os, select, socket, sys
options = dict(zip(sys.argv[1::2], sys.argv[2::2]))
sockets = [socket.socket(fileno=int(options[name])) for name in ("--socket-fd", "--tls-fd") if name in options]
os.write(int(options["--ready-fd"]), b"ready\\n")
while True:
    with select.select(sockets, [], [])[0][0].accept()[0] as client:
        client.sendall(str(os.getpid()).encode())
"""


@asynccontextmanager
async def serving(options: Options, program: str = PROGRAM) -> AsyncIterator[asyncio.Task[None]]:
    """As `swarmd` does it, until the end of the block."""
    serving = asyncio.create_task(DockerSocket(options, (sys.executable, "-c", program)).run())
    async with asyncio.timeout(20):
        await until(lambda: serving.done() or (options.run / KEEPER).exists())
        yield serving
    serving.cancel()
    await asyncio.wait([serving])


async def test_each_client_is_answered_though_the_process_ends(options: Options) -> None:
    async with serving(options):
        answers = await asyncio.gather(*(answer(options) for _ in range(3)))
    assert len(set(answers)) == 3 and all(map(bytes.isdigit, answers))


async def test_a_stand_in_tells_clients_that_swarmd_is_not_running_until_it_is_back(options: Options) -> None:
    async with serving(options):
        pass
    docker = DockerSocket(options)
    keeper, descriptor = docker.keeper()
    with keeper, keeper.copy_socket(descriptor) as listening, socket.socket(socket.AF_UNIX) as daemon:
        standing_in = asyncio.create_task(asyncio.to_thread(stand_in, options, listening, 0.0))
        reader, writer = await asyncio.open_unix_connection(options.docker_socket)
        writer.write(b"GET /containers/json HTTP/1.1\r\n\r\n")
        response = await reader.read()
        writer.close()
        daemon.bind(str(options.node_socket))
        daemon.listen()
        await standing_in
    assert response.startswith(b"HTTP/1.1 503") and b"swarmd is not running" in response
    await docker.stop()
    assert docker.keeper()[0] is None


async def test_the_socket_is_served_after_the_daemon_and_the_keeper_were_killed_together(options: Options) -> None:
    async with serving(options, LASTING):
        first = await answer(options)
        await until((options.run / SERVER).exists)
    os.kill(int((options.run / KEEPER).read_text().split()[0]), signal.SIGKILL)
    (options.run / KEEPER).unlink()
    async with serving(options, LASTING) as task:
        assert not task.done()
        assert await answer(options) == first
        os.kill(int(first), signal.SIGKILL)
        while (options.run / SERVER).read_bytes() == first:
            with suppress(ConnectionError):  # the dying process may have accepted it
                await answer(options)
        assert await answer(options) not in (first, b"")


async def test_the_next_daemon_has_the_same_socket_and_clients_wait_for_it(options: Options) -> None:
    assert options.docker_socket is not None
    async with serving(options):
        before = options.docker_socket.stat()
    waiting = asyncio.create_task(answer(options))
    await asyncio.sleep(0.01)
    async with serving(options):
        assert (await waiting).isdigit()
        assert os.path.samestat(options.docker_socket.stat(), before)


async def test_another_daemon_keeps_its_socket(options: Options, caplog: pytest.LogCaptureFixture) -> None:
    server = await asyncio.start_unix_server(lambda _, writer: writer.close(), options.docker_socket)
    with caplog.at_level(logging.WARNING):
        async with serving(options) as task:
            await task
    assert "Docker's API is off: another program" in caplog.text
    server.close()


async def test_without_the_directory_there_is_no_socket(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    await DockerSocket(Options(run=tmp_path, docker_socket=tmp_path / "none" / "docker.sock")).run()
    assert "there is no directory" in caplog.text


async def test_the_next_daemon_serves_the_address_that_it_is_given(options: Options) -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]

    async def served(options: Options) -> set[bytes]:
        """The processes that answer. The kernel would spread the clients over all sockets at the address."""
        async with serving(options, LASTING):
            await idle()  # the daemon opens its sockets
            found = {await answer(options)}
            for _ in range(16 if options.docker_address else 0):
                reader, writer = await asyncio.open_connection("127.0.0.1", port)
                found.add(await reader.read())
                writer.close()
            await until((options.run / SERVER).exists)
            return found

    with_address = replace(options, docker_address=f"127.0.0.1:{port}")
    first, second, third, fourth = [await served(each) for each in (options, with_address, with_address, options)]
    assert first != second == third != fourth


@pytest.mark.parametrize("path", ["other.sock", None])
async def test_the_process_exits_if_the_next_daemon_gives_up_its_socket(options: Options, path: str | None) -> None:
    async with serving(options, LASTING):
        first = await answer(options)
        await until((options.run / SERVER).exists)
    changed = replace(options, docker_socket=path and options.run / path)
    with DockerSocket(options).server() as process:
        async with serving(changed, LASTING):
            await process.exited()
            assert path is None or await answer(changed) not in (first, b"")
