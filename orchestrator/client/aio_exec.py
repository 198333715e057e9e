"""Runs a command in a container for a client, over gRPC.

The node's agent, and a manager if the container is elsewhere, pass the bytes of a `Conversation` on. It survives their
restarts: this side connects again, and no byte is lost or repeated.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import suppress
from typing import Protocol

from swarm.errors import OutcomeUnknown, SwarmError, Unavailable
from swarm.rpc import conversation as talk
from swarm.rpc.cancellation import cancelled
from swarm.rpc.conversation import MAX_CONTENT, Conversation, Frame
from swarm.v1 import inside_pb2 as inside

from orchestrator.client.detach_keys import DetachKeys

PATIENCE = 50.0  # seconds to connect again; the node keeps the command for 60
PAUSE = 0.3  # seconds between two attempts
GOODBYE_TIMEOUT = 2.0  # seconds to send the last frames

Connect = Callable[[AsyncIterator[inside.ConnectRequest]], AsyncIterable[inside.ConnectResponse]]


class Client(Protocol):
    """Who uses the command."""

    async def read(self) -> bytes:
        """What the client typed; empty at the end."""

    async def write(self, stream: int, data: bytes) -> None:
        """Passes on what the command wrote to 1 (standard output) or 2. Raises OSError if the client is gone."""


class CommandSession:
    """One command, until it ends or the client detaches from it. Call `run` once."""

    def __init__(self, connect: Connect, opening: inside.Opening, keys: bytes = b"", *, detached: bool = False) -> None:
        """`connect`: of `NodeInside` or `Inside`. `keys`: they detach the client's terminal. `detached`: the client only starts
        the command."""
        self._connect, self._opening = connect, opening
        self._opening.session_id = secrets.token_hex(16)
        self._keys = DetachKeys(keys if opening.HasField("terminal") else b"")
        self._detached = detached
        self._talk = Conversation()
        self._changed = asyncio.Event()  # there is something to send, or room for more
        self._exit: Frame | None = None
        self._over = asyncio.Event()

    async def run(self, client: Client) -> int:
        """Returns the exit code; 0 if the client detached. Raises SwarmError if the command cannot be reached."""
        if self._detached:
            self._talk.say(talk.DETACH)
        typing = asyncio.create_task(self._take_input(client))
        carrying = asyncio.create_task(self._carry(client))
        ending = asyncio.create_task(self._over.wait())
        try:
            await asyncio.wait([carrying, ending], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self._say(talk.HANG_UP)
            raise
        finally:
            await asyncio.wait([carrying], timeout=GOODBYE_TIMEOUT)  # the node wants to know that we heard the end
            failure = carrying.exception() if carrying.done() else None
            await cancelled(typing, carrying, ending)
        if failure is not None:
            raise failure
        if self._exit is None:
            return 0
        if complaint := self._exit.content[1:]:
            await client.write(2, b"Error: " + complaint + b"\n")
        return self._exit.content[0]

    def resize(self, rows: int, columns: int) -> None:
        if self._opening.HasField("terminal"):
            self._say(talk.WINDOW_SIZE, talk.SIZE.pack(rows, columns))

    def _say(self, kind: bytes, content: bytes = b"") -> None:
        self._talk.say(kind, content)
        self._changed.set()

    async def _take_input(self, client: Client) -> None:
        if not self._opening.stdin:
            return
        while data := await client.read():
            passed, detached = self._keys.typed(data)
            for start in range(0, len(passed), MAX_CONTENT):
                while not self._talk.room:
                    self._changed.clear()
                    await self._changed.wait()
                self._say(talk.INPUT, passed[start : start + MAX_CONTENT])
            if detached:
                self._say(talk.DETACH)
                self._detached = True
                return
        self._say(talk.END_OF_INPUT)

    async def _carry(self, client: Client) -> None:
        """Keeps the command connected until it is over."""
        lost_at = 0.0
        while True:
            self._talk.connected()
            try:
                async for answer in self._connect(self._requests()):
                    lost_at = 0.0
                    await self._hear(answer, client)
                if self._over.is_set():
                    return
                raise Unavailable("the connection to the command ended")
            except SwarmError as error:
                if self._over.is_set():
                    return
                lost_at = lost_at or time.monotonic()
                is_final = not isinstance(error, Unavailable | OutcomeUnknown)
                if is_final or not self._opening.resume or time.monotonic() - lost_at > PATIENCE:
                    raise
            await asyncio.sleep(PAUSE)

    async def _requests(self) -> AsyncIterator[inside.ConnectRequest]:
        """What this side says on one connection. The last frames confirm the end."""
        yield inside.ConnectRequest(opening=self._opening)
        while True:
            self._changed.clear()
            while data := self._talk.outgoing:
                self._talk.sent(len(data))
                yield inside.ConnectRequest(data=data)
            if self._over.is_set():
                return
            await self._changed.wait()

    async def _hear(self, answer: inside.ConnectResponse, client: Client) -> None:
        if answer.HasField("opened"):
            self._opening.reference = answer.opened.task_id
            self._opening.resume = True
            return
        for frame in self._talk.hear(answer.data):
            if frame.kind == talk.EXIT:
                self._exit = frame
            elif frame.kind in (talk.OUTPUT, talk.ERROR_OUTPUT) and not self._detached:
                with suppress(OSError):  # the client is gone, and somebody else notices
                    await client.write(1 if frame.kind == talk.OUTPUT else 2, frame.content)
            self._talk.done()
        if self._exit is not None or (self._detached and self._talk.settled):
            self._over.set()
        self._changed.set()
