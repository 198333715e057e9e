"""Carries gRPC over connections that are already open. grpcio only uses connections that it opens or accepts itself.

So each connection gets a private Unix socket, with grpcio at its other end. The socket's file exists only until both ends
are connected."""

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import grpc
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import RawStream, Stream
from swarm.rpc.open_calls import OpenCalls

CONNECT_TIMEOUT = 10.0  # seconds until both ends are connected
PROMPT_PIECES = 256  # in each direction; enough for a small build
SMALL_PIECE = 16 << 10
GATHERING_TIME = 0.001  # seconds
_OPTIONS: list[tuple[str, int | str]] = [
    ("grpc.max_receive_message_length", 16 << 20),  # as BuildKit has it
    ("grpc.enable_http_proxy", 0),
    ("grpc.use_local_subchannel_pool", 1),
    ("grpc.default_authority", "localhost"),
]


async def serve(stream: Stream, add_services: Callable[[grpc.aio.Server], None]) -> None:
    """Serves the gRPC calls that arrive on `stream`, until it closes."""
    if not (greeting := await stream.read()):
        return  # clients open some connections only to see whether we accept them
    calls = OpenCalls()
    server = grpc.aio.server(interceptors=[calls], options=_OPTIONS)
    add_services(server)
    try:
        with TemporaryDirectory(prefix="buildkit-") as directory:
            path = Path(directory, "socket")
            server.add_insecure_port(f"unix:{path}")
            await server.start()
            reader, writer = await asyncio.open_unix_connection(path)
        writer.write(greeting)
        await _carry(stream, reader, writer)
    finally:
        await asyncio.shield(server.stop(None))
        await calls.ended()


@asynccontextmanager
async def calling(stream: Stream) -> AsyncGenerator[tuple[grpc.aio.Channel, asyncio.Task[None]]]:
    """A channel to the gRPC server at the other end of `stream`, and a task that lasts as long as the connection."""
    accepted: asyncio.Future[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Future()

    def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if accepted.done():
            writer.close()
        else:
            accepted.set_result((reader, writer))

    with TemporaryDirectory(prefix="buildkit-") as directory:
        path = Path(directory, "socket")
        listening = await asyncio.start_unix_server(accept, path)
        channel = grpc.aio.insecure_channel(f"unix:{path}", options=_OPTIONS)
        channel.get_state(try_to_connect=True)
        async with asyncio.timeout(CONNECT_TIMEOUT):
            reader, writer = await accepted
        listening.close()
    carrying = asyncio.create_task(_carry(stream, reader, writer))
    try:
        yield channel, carrying
    finally:
        await cancel_and_wait(carrying)
        await channel.close()


async def _carry(stream: Stream, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Returns when one side has closed the connection."""
    inner = RawStream(reader, writer)
    directions = [asyncio.create_task(_pass_on(stream, inner)), asyncio.create_task(_pass_on(inner, stream))]
    try:
        await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_and_wait(*directions)
        writer.close()


async def _pass_on(source: Stream, target: Stream) -> None:
    """Copies bytes until `source` ends. On a busy connection, it lets small pieces gather.

    Each file of a context takes four messages, and every single write wakes the other side."""
    pieces = 0
    while data := await source.read():
        await target.write(data)
        pieces += 1
        if pieces > PROMPT_PIECES and len(data) < SMALL_PIECE:
            await asyncio.sleep(GATHERING_TIME)
