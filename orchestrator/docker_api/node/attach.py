"""`docker attach`: the standard streams of a container's main process.

The bytes go straight between the client and the container's monitor. The node only reports the monitor's socket, possibly
long after the client connected: `docker run` attaches before it starts the container.

Clients take the end of the stream for the container's exit. So the stream ends only when the node has cleaned up and shows it.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import aclosing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument, SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import Document, MultiMap, Stream
from swarm.v1 import containers_pb2 as containers

from orchestrator.client import detach_keys
from orchestrator.client.detach_keys import DetachKeys
from orchestrator.docker_api.call import Call
from orchestrator.docker_api.node import lookup
from orchestrator.docker_api.node.logs import lines_before
from orchestrator.docker_api.node.monitor import Attachment, connect, resize_terminal
from orchestrator.docker_api.router import HttpRoutes, frame, raw_stream

routes = HttpRoutes()
KEYS = "ctrl-p,ctrl-q"
ATTACH_TIMEOUT = 10.0  # seconds
EXIT_TIMEOUT = 10.0  # seconds from the end of the output until the node shows the exit


@routes.add("POST", "/containers/{name}/attach")
async def attach(call: Call) -> Document:
    carry, terminal = await _prepare(call, framed=True)
    return raw_stream(call, carry, terminal=terminal)


@routes.add("GET", "/containers/{name}/attach/ws")
async def attach_browser(call: Call) -> Document:
    from swarm.http import websocket  # few clients need it

    headers = websocket.acceptance(call.request, "POST /containers/NAME/attach")
    if call.api < (1, 42):  # these versions always attach all streams
        every = dict.fromkeys(("stdin", "stdout", "stderr"), "1")
        call = replace(call, request=replace(call.request, query=MultiMap({**call.query, **every}.items())))
    carry, _ = await _prepare(call, framed=False)
    return websocket.carried(headers, carry)


async def _prepare(call: Call, *, framed: bool) -> tuple[Callable[[Stream], Awaitable[None]], bool]:  # noqa: C901
    """Returns the function that relays the streams, and whether the container has a terminal."""
    keys = detach_keys.keys(call.query.get("detachKeys") or KEYS)
    wanted = {number for number, name in ((1, "stdout"), (2, "stderr")) if call.flag(name)}
    if not wanted and not call.flag("stdin"):
        raise InvalidArgument("choose at least one of stdin, stdout and stderr")
    connected = asyncio.Event()

    async def requests() -> AsyncIterator[containers.AttachRequest]:
        yield containers.AttachRequest(reference=call.name)
        await connected.wait()
        yield containers.AttachRequest(connected=True, until_exit=True)

    responses: Any = call.node.containers.Attach(requests())
    first = await anext(responses)
    terminal = first.terminal
    await call.report("container", "attach", first.id)

    async def carry(stream: Stream) -> None:
        async def write(number: int, data: bytes | bytearray) -> None:
            if number in wanted:
                await stream.write(bytes(data) if terminal or not framed else frame(number, bytes(data)))

        async with aclosing(responses):
            if call.flag("logs"):
                async for number, line in lines_before(call, first.id):
                    await write(number, line)
            if not call.flag("stream"):
                return
            second = await anext(responses, None)
            if second is None:
                return  # the start failed, or the container was removed
            typing = DetachKeys(keys if terminal else b"") if call.flag("stdin") and first.stdin else None
            with suppress(FailedPrecondition), await connect(second.socket) as monitor:  # it may have just exited
                connected.set()
                if not await _connected(stream, monitor, write, typing):
                    return
            connected.set()
            with suppress(SwarmError, TimeoutError):  # the client has all output, whatever happens to `swarmd`
                await asyncio.wait_for(anext(responses, None), EXIT_TIMEOUT)

    return carry, terminal


async def _connected(
    stream: Stream,
    monitor: Attachment,
    write: Callable[[int, bytes | bytearray], Awaitable[None]],
    typing: DetachKeys | None,
) -> bool:
    """Relays bytes until the container exits or the client detaches. Returns whether it exited.

    `typing`: None without input."""

    async def show() -> bool:
        try:
            while (piece := await monitor.read()) is not None:
                await write(*piece)
        except DeadlineExceeded as error:  # the client would take the end of the stream for the end of the output
            await write(2, f"Error: {error}\n".encode())
            return False
        return True

    async def listen() -> None:
        """Returns when the client detaches."""
        assert typing is not None
        with suppress(FailedPrecondition):  # the container has exited, which `show` notices
            while data := await stream.read():
                passed, detached = typing.feed(data)
                await monitor.write(passed)
                if detached:
                    return
            monitor.end_input()
        await showing

    showing = asyncio.create_task(show())
    listening = asyncio.create_task(listen()) if typing is not None else showing
    try:
        await asyncio.wait([showing, listening], return_when=asyncio.FIRST_COMPLETED)
        return showing.done() and showing.result()
    finally:
        await cancel_and_wait(showing, listening)


@routes.add("POST", "/containers/{name}/resize")
async def resize(call: Call) -> None:
    rows, columns = call.number("h"), call.number("w")
    if not 0 < rows < 1 << 16 or not 0 < columns < 1 << 16:
        raise InvalidArgument("the size of a terminal is h rows and w columns")
    found = await lookup.running_container(call)

    async def requests() -> AsyncIterator[containers.AttachRequest]:
        yield containers.AttachRequest(reference=found.id)

    responses: Any = call.node.containers.Attach(requests())
    async with asyncio.timeout(ATTACH_TIMEOUT), aclosing(responses):
        async for response in responses:
            if response.control:
                resize_terminal(Path(response.control), rows, columns)
                break
    await call.report("container", "resize", found.id, height=str(rows), width=str(columns))
