"""A socket leaves the event loop before it is closed. Otherwise the next socket or pipe with its number is never read."""

import asyncio
import contextlib
import os
import socket
from pathlib import Path

import pytest
from swarm.basics.errors import DeadlineExceeded
from swarm.concurrency.cancellation import cancel_and_wait

from agent.volumes.replication import rsync
from orchestrator.docker_api.node import monitor
from tests.support.waiting import until

MORE_THAN_A_SOCKET_HOLDS = bytes(8 << 20)


async def assert_new_sockets_are_read() -> None:
    """New sockets get the lowest free numbers, so one of these has the number of the closed one."""
    with contextlib.ExitStack() as opened:
        ends = [opened.enter_context(end) for _ in range(8) for end in socket.socketpair()]
        streams = [await asyncio.open_connection(sock=end) for end in ends]
        for _, writer in streams:
            writer.write(b"x")
        async with asyncio.timeout(5):
            assert [await reader.read(1) for reader, _ in streams] == [b"x"] * len(ends)
        for _, writer in streams:
            writer.transport.abort()


async def test_after_an_rsync_that_left_its_input_unread(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "rsync").write_text("#!/bin/sh\nexec 3<&0\nsleep 2 &\n")  # its child keeps the connection open
    (tmp_path / "rsync").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    async with rsync.receiver(tmp_path) as process:
        writing = asyncio.create_task(process.write(MORE_THAN_A_SOCKET_HOLDS))
        await process.wait()
        await cancel_and_wait(writing)
    await assert_new_sockets_are_read()


async def test_after_an_attached_client_was_dropped_while_it_wrote(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(monitor, "BUFFER_BYTES", 1)
    ours, container = socket.socketpair(type=socket.SOCK_SEQPACKET)
    ours.setblocking(False)
    with container, monitor.Attachment(ours, stall_timeout=0) as client:
        writing = asyncio.create_task(client.write(MORE_THAN_A_SOCKET_HOLDS))
        container.send(b"\2output")
        await until(lambda: ours.fileno() < 0)
        await assert_new_sockets_are_read()
        assert await client.read() == (1, b"output")
        with pytest.raises(DeadlineExceeded, match="was not read"):
            await client.read()
        await cancel_and_wait(writing)
