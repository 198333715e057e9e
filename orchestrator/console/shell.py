"""Runs a shell in a task for the browser's terminal, as `swarmctl exec` does.

The WebSocket carries the shell's output as it is. The browser sends lines: `input HEX` and `size ROWS COLUMNS`.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import aclosing, suppress

from swarm.basics.errors import InvalidArgument, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import Stream
from swarm.text.escaping import visible
from swarm.v1 import inside_pb2 as inside
from swarm.v1.control_pb2 import GetInfoRequest
from swarm.v1.control_pb2_grpc import ControlStub
from swarm.v1.inside_pb2_grpc import InsideStub

from orchestrator.client.aio import AsyncCaller
from orchestrator.client.aio_exec import CommandSession

COMMAND = ("sh", "-c", "command -v bash >/dev/null && exec bash; exec sh")
MAX_LINE = 16 << 10  # bytes
MAX_WAITING = 256  # lines of input that the shell has not taken yet
_INPUT = re.compile(rb"input ((?:[0-9a-f]{2})+)")
_SIZE = re.compile(rb"size ([0-9]{1,4}) ([0-9]{1,4})")
_MALFORMED = "the terminal sent a malformed message; reload the page"


class Terminal:
    """The browser, as the `Streams` of a command."""

    def __init__(self, socket: Stream) -> None:
        self._socket = socket
        self._input: asyncio.Queue[bytes] = asyncio.Queue(MAX_WAITING)

    async def listen(self, resize: Callable[[int, int], None]) -> None:
        """Returns when the browser has left. Raises InvalidArgument."""
        rest = b""
        while data := await self._socket.read():
            *lines, rest = (rest + data).split(b"\n")
            if max(map(len, (*lines, rest))) > MAX_LINE:
                raise InvalidArgument(_MALFORMED)
            for line in lines:
                if typed := _INPUT.fullmatch(line):
                    await self._input.put(bytes.fromhex(typed[1].decode()))
                elif size := _SIZE.fullmatch(line):
                    resize(int(size[1]), int(size[2]))
                else:
                    raise InvalidArgument(_MALFORMED)

    async def read(self) -> bytes:
        return await self._input.get()

    async def write(self, stream: int, data: bytes) -> None:
        await self._socket.write(data)


async def run_shell(managers: AsyncCaller, task: str, socket: Stream) -> None:
    """Returns when the shell has exited, or when the browser has left, which stops the shell. Closes `managers`."""

    async def connect(requests: AsyncIterator[inside.ConnectRequest]) -> AsyncIterator[inside.ConnectResponse]:
        # A stream cannot be sent twice, so first find a manager that responds.
        await managers.call(lambda channel: ControlStub(channel).GetInfo, GetInfoRequest())
        async with aclosing(managers.stream(lambda channel: InsideStub(channel).Connect, requests)) as responses:
            async for response in responses:
                yield response

    command = inside.ExecCommand(arguments=COMMAND, environment=["TERM=xterm-256color"])
    opening = inside.Opening(
        reference=task, terminal=inside.TerminalSize(rows=24, columns=80), stdin=True, exec=command
    )
    try:
        ending = await _run(CommandSession(connect, opening), Terminal(socket))
    except SwarmError as error:
        ending = f"Error: {visible(str(error))}"
    finally:
        await managers.close()
    with suppress(OSError):  # the browser has left
        await socket.write(f"\r\n{ending}\r\n".encode())


async def _run(session: CommandSession, terminal: Terminal) -> str:
    """Returns the last line for the user."""
    running, listening = (
        asyncio.create_task(session.run(terminal)),
        asyncio.create_task(terminal.listen(session.resize)),
    )
    try:
        await asyncio.wait((running, listening), return_when=asyncio.FIRST_COMPLETED)
        if running.done():
            return f"The shell exited with code {running.result()}."
        await listening
        return ""
    finally:
        await cancel_and_wait(running, listening)
