"""Forwards the connections of a Unix socket to the client's SSH agent, each on its own channel."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.builds_pb2 import BuildOutput

from agent.images.build.transfer.conversation import Channel, Conversation

MAX_CONNECTIONS = 64  # at a time, to one socket
_PIECE = 1 << 16
_WRITE_TIMEOUT = 10.0  # seconds; all other channels wait while a step does not read


async def has_agent(conversation: Conversation, agent_id: str) -> bool:
    with conversation.channel(f"the SSH agent {agent_id!r}") as channel:
        return await _connect(channel, agent_id)


async def _connect(channel: Channel, agent_id: str) -> bool:
    await channel.send(BuildOutput(connect_ssh=agent_id))
    return await channel.receive("data") is not None


@asynccontextmanager
async def forwarded(conversation: Conversation, agent_id: str, directory: Path) -> AsyncIterator[Path]:
    """Yields a new socket in `directory`. The end of the block closes all its connections."""
    connections: set[asyncio.Task[None]] = set()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if len(connections) >= MAX_CONNECTIONS:
            writer.close()
            return
        task = asyncio.create_task(_forward(conversation, agent_id, reader, writer))
        connections.add(task)
        task.add_done_callback(connections.discard)
        task.add_done_callback(lambda _: writer.close())

    opened = os.open(directory, os.O_RDONLY | os.O_DIRECTORY)  # a socket's address has at most 107 bytes
    try:
        server = await asyncio.start_unix_server(accept, f"/proc/self/fd/{opened}/agent")
        try:
            yield directory / "agent"
        finally:
            server.close()
            await cancel_and_wait(*connections)
    finally:
        os.close(opened)


async def _forward(
    conversation: Conversation, agent_id: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    async def to_agent(channel: Channel) -> None:
        while data := await reader.read(_PIECE):
            await channel.send(BuildOutput(data=data))

    async def from_agent(channel: Channel) -> None:
        while (data := await channel.receive("data", may_idle=True)) is not None:
            writer.write(data)
            await asyncio.wait_for(writer.drain(), _WRITE_TIMEOUT)

    with suppress(SwarmError), conversation.channel(f"the SSH agent {agent_id!r}") as channel:
        if not await _connect(channel, agent_id):
            return
        directions = [asyncio.create_task(to_agent(channel)), asyncio.create_task(from_agent(channel))]
        try:
            await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
        finally:
            await cancel_and_wait(*directions)  # after an error, the step sees a closed connection and reports that
