"""An exec session on asyncio, against a node that restarts."""

import asyncio
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any

from swarm.basics.errors import Unavailable
from swarm.rpc.conversation import END_OF_INPUT, EXIT, OUTPUT, Conversation
from swarm.rpc.servers import RpcServer
from swarm.v1 import inside_pb2 as inside
from swarm.v1.inside_pb2_grpc import InsideServicer, InsideStub, add_InsideServicer_to_server

from orchestrator.client.aio import AsyncCaller
from orchestrator.client.aio_exec import CommandSession
from orchestrator.client.target import Endpoint


class Cat:
    """Echoes its input, and drops the connection after each input."""

    def __init__(self) -> None:
        self.conversation = Conversation()
        self.resumed: list[bool] = []

    async def connect(
        self, requests: AsyncIterator[inside.ConnectRequest], _: Any
    ) -> AsyncIterator[inside.ConnectResponse]:
        self.resumed.append((await anext(requests)).opening.resume)
        response = inside.ConnectResponse()
        response.opened.task_id = "t1"
        yield response
        self.conversation.connected()
        async for request in requests:
            for kind, content in self.conversation.hear(request.data):
                self.conversation.done()
                if kind != END_OF_INPUT:
                    self.conversation.say(OUTPUT, content)
                    raise Unavailable("the agent is restarting")
                self.conversation.say(EXIT, b"\x07")
            if data := self.conversation.outgoing:
                self.conversation.sent(len(data))
                yield inside.ConnectResponse(data=data)


class User:
    """Types the next line when the last one was echoed."""

    def __init__(self, *lines: bytes) -> None:
        self.seen: list[bytes] = []
        self._lines = iter(lines)
        self._turn = asyncio.Semaphore()

    async def read(self) -> bytes:
        await self._turn.acquire()
        return next(self._lines, b"")

    async def write(self, stream: int, data: bytes) -> None:
        self.seen.append(data)
        self._turn.release()


async def test_no_byte_is_lost_or_repeated_across_reconnects(tmp_path: Path) -> None:
    cat, server, user = Cat(), RpcServer(), User(b"a", b"b")
    methods = dict.fromkeys((name for name in vars(InsideServicer) if name[0] != "_"), staticmethod(cat.connect))
    add_InsideServicer_to_server(type("Node", (), methods)(), server.server)
    server.listen_unix(tmp_path / "socket")
    await server.start()
    caller = AsyncCaller(lambda: [Endpoint("m1", str(tmp_path / "socket"))])
    session = CommandSession(
        partial(caller.stream, lambda channel: InsideStub(channel).Connect), inside.Opening(stdin=True)
    )
    try:
        async with asyncio.timeout(20):
            assert await session.run(user) == 7
    finally:
        await caller.close()
        await server.stop(0)
    assert (user.seen, cat.resumed) == ([b"a", b"b"], [False, True, True])
