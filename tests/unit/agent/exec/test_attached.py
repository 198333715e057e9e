"""The session of a client that is attached to a container's own command. A socket of this test is the container's monitor."""

import asyncio
import os
import signal
import socket
import subprocess
from pathlib import Path

from swarm.host.attaching import STDERR, STDOUT
from swarm.rpc import conversation as talk

from agent.exec.attached import Attached
from agent.runtime.interface import Terminal
from tests.support.agents.exec_client import ID, Client


async def attended(
    directory: Path, *, terminal: Terminal | None = None, first_process: int = 0
) -> tuple[Client, socket.socket]:
    client = Client(directory)
    ours, monitor = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    with ours:
        client.reader, client.writer = await client.sessions.attend(
            ID, ours, directory / "ctl", first_process=first_process, stdin=True, terminal=terminal
        )
    client.talk.connected()
    return client, monitor


async def heard(client: Client) -> None:
    """Waits until the session has done what the client said."""
    while not client.talk.settled:
        await client.step()


async def test_streams_go_both_ways_and_survive_the_agent(tmp_path: Path) -> None:
    client, monitor = await attended(tmp_path)
    monitor.send(bytes([STDOUT]) + b"out")
    monitor.send(bytes([STDERR]) + b"err")
    await client.until(b"out")
    await client.again()
    client.talk.say(talk.INPUT, b"in")
    client.talk.say(talk.END_OF_INPUT)
    monitor.send(bytes([STDOUT]) + b"more")
    await client.until(b"more")
    await heard(client)
    assert (await asyncio.to_thread(monitor.recv, 99), await asyncio.to_thread(monitor.recv, 99)) == (b"in", b"")
    monitor.close()
    assert await client.code() == 0, "the node's Wait has the container's exit code"
    assert client.output[talk.ERROR_OUTPUT] == b"err"


async def test_who_leaves_leaves_the_container_alone(tmp_path: Path) -> None:
    with subprocess.Popen(["sleep", "600"]) as process:  # noqa: ASYNC220 – it begins at once
        client, monitor = await attended(tmp_path, first_process=process.pid)
        client.talk.say(talk.SIGNAL, bytes([signal.SIGHUP]))
        client.talk.say(talk.DETACH)
        await heard(client)
        assert await asyncio.to_thread(monitor.recv, 99) == b"", "the session has ended"
        assert process.poll() is None
        client, monitor = await attended(tmp_path, first_process=process.pid)
        client.talk.say(talk.SIGNAL, bytes([signal.SIGTERM]))
        await heard(client)
        assert await asyncio.to_thread(process.wait, 30) == -signal.SIGTERM
        monitor.close()
        assert await client.code() == 0


async def test_the_size_of_the_terminal_goes_to_the_monitor(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "ctl")
    control = os.open(tmp_path / "ctl", os.O_RDWR)
    client, monitor = await attended(tmp_path, terminal=Terminal(11, 33))
    assert await asyncio.to_thread(os.read, control, 99) == b"1 11 33\n"
    client.talk.say(talk.WINDOW_SIZE, talk.SIZE.pack(44, 55))
    await heard(client)
    assert await asyncio.to_thread(os.read, control, 99) == b"1 44 55\n"
    monitor.close()
    await client.code()
    os.close(control)


def test_a_client_that_reads_nothing_is_disconnected() -> None:
    ours, monitor = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    attached = Attached(ours, "", 0, stdin=True, terminal=False)
    attached.leave()
    attached.leave()  # the holder repeats it until the client reads again
    assert monitor.recv(99) == b"", "the monitor does not wait for us any more"
    assert attached.exit_code() == 1 and "was disconnected" in attached.error_text
    assert not attached.outputs and attached.write(b"x") == 1
    os.close(attached.ended)
    monitor.close()


def test_a_slow_client_loses_nothing_if_the_output_has_ended() -> None:
    ours, monitor = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    attached = Attached(ours, "", 0, stdin=False, terminal=False)
    monitor.close()
    attached.read(0)
    attached.leave()
    assert attached.exit_code() == 0
    os.close(attached.ended)
