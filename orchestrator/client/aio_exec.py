"""Runs an `ExecSession` on asyncio."""

import asyncio
import secrets
from collections.abc import AsyncIterable, AsyncIterator, Callable
from contextlib import suppress
from typing import Protocol

from swarm.basics.errors import SwarmError
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.pulse import Pulse
from swarm.rpc.conversation import OUTPUT
from swarm.v1 import inside_pb2 as inside

from orchestrator.client.exec_session import CLOSE_TIMEOUT, ExecSession

type Connect = Callable[[AsyncIterator[inside.ConnectRequest]], AsyncIterable[inside.ConnectResponse]]


class StandardStreams(Protocol):
    """The user's standard streams."""

    async def read(self) -> bytes:
        """The next input; empty at end of file."""

    async def write(self, stream: int, data: bytes) -> None:
        """Writes to standard output (1) or standard error (2). Raises OSError if the user has disconnected."""


class CommandSession:
    """One command, until it exits or the user detaches. Call `run` once."""

    def __init__(self, connect: Connect, opening: inside.Opening, keys: bytes = b"", *, detached: bool = False) -> None:
        """`connect` is the method of `NodeInside` or `Inside`. The other arguments are those of `ExecSession`.

        With `detached`, `run` still waits for the exit code."""
        self.runs_detached = asyncio.Event()
        self._outlasts_detach = detached
        self._connect = connect
        self._session = ExecSession(opening, secrets.token_hex(16), keys, detached=detached)
        self._changed = Pulse()  # there is something to send, or room for more input
        self._finished = asyncio.Event()  # and all output is written
        self._connection = 0  # counts the connections that were lost

    async def run(self, streams: StandardStreams) -> int:
        """Returns the exit code; 0 if the user detached. Raises SwarmError if the command cannot be reached."""
        reader = asyncio.create_task(self._forward_input(streams))
        connection = asyncio.create_task(self._stay_connected(streams))
        finished = asyncio.create_task(self._finished.wait())
        try:
            await asyncio.wait([connection, finished], return_when=asyncio.FIRST_COMPLETED)
        except asyncio.CancelledError:
            self._session.hang_up()
            self._changed.beat()
            raise
        finally:
            await asyncio.wait([connection], timeout=CLOSE_TIMEOUT)  # the node waits for our last acknowledgement
            failure = connection.exception() if connection.done() else None
            await cancel_and_wait(reader, connection, finished)
        if failure is not None:
            raise failure
        if self._session.error:
            await streams.write(2, b"Error: " + self._session.error + b"\n")
        return self._session.exit_code or 0

    @property
    def has_exited(self) -> bool:
        return self._session.exit_code is not None

    def detach(self) -> None:
        """Lets the command continue without its user. `run` still waits for the exit code."""
        self._outlasts_detach = True
        self._session.detach()
        self._changed.beat()

    def resize(self, rows: int, columns: int) -> None:
        self._session.resize(rows, columns)
        self._changed.beat()

    async def _forward_input(self, streams: StandardStreams) -> None:
        is_open = self._session.opening.stdin
        while is_open:
            await self._changed.wait_until(lambda: self._session.accepts_input)
            is_open = self._session.send_input(await streams.read())
            self._changed.beat()

    async def _stay_connected(self, streams: StandardStreams) -> None:
        while True:
            failure = None
            try:
                async for response in self._connect(self._requests(self._session.connect(), self._connection)):
                    await self._receive(response, streams)
            except SwarmError as error:
                failure = error
            self._connection += 1
            if self._finished.is_set():
                return
            await asyncio.sleep(self._session.reconnect_delay(failure))

    async def _requests(self, first: inside.ConnectRequest, connection: int) -> AsyncIterator[inside.ConnectRequest]:
        yield first
        while connection == self._connection:  # gRPC keeps reading the requests of a failed call
            if request := self._session.next_request():
                yield request
            elif self._finished.is_set():
                return
            else:
                await self._changed.wait()

    async def _receive(self, response: inside.ConnectResponse, streams: StandardStreams) -> None:
        for frame in self._session.receive(response):
            if not self._session.detached:
                with suppress(OSError):  # the owner of the streams notices the disconnect
                    await streams.write(1 if frame.kind == OUTPUT else 2, frame.content)
            self._session.acknowledge()
        if self._session.finished and not self._session.error:
            self.runs_detached.set()
        if self.has_exited or (self._session.finished and not self._outlasts_detach):
            self._finished.set()
        self._changed.beat()
