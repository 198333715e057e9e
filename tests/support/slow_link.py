"""A network link with a long round trip, for machines without netem.

It relays TCP connections from a port on loopback. A connection takes one round trip to open, and data takes half of one
in each direction. A sender may have `WINDOW` bytes unacknowledged. There is no loss and no slow start.
"""

import asyncio
import contextlib
import socket
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass

ROUND_TRIP = 0.08  # seconds, as across the Atlantic
WINDOW = 4 << 20  # Linux's default limit of a send buffer


@dataclass
class SlowLink:
    port: int  # of 127.0.0.1
    target: tuple[str, int]
    round_trip: float
    carried: int = 0  # bytes, in both directions
    most_in_flight: int = 0  # bytes that were unacknowledged at once, in one direction of one connection

    async def serve(self, listener: socket.socket, stop: Future[None]) -> None:
        server = await asyncio.start_server(self._relay, sock=listener, limit=WINDOW)
        await asyncio.wrap_future(stop)
        server.close()

    async def _relay(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        with contextlib.closing(to_client), contextlib.suppress(OSError, asyncio.CancelledError):
            await asyncio.sleep(self.round_trip)
            from_server, to_server = await asyncio.open_connection(*self.target, limit=WINDOW)
            with contextlib.closing(to_server):
                await asyncio.gather(self._carry(from_client, to_server), self._carry(from_server, to_client))

    async def _carry(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        loop, acknowledged, in_flight = asyncio.get_running_loop(), asyncio.Event(), 0

        def deliver(data: bytes) -> None:
            if not writer.is_closing():
                writer.write(data)
            loop.call_later(self.round_trip / 2, acknowledge, len(data))

        def acknowledge(size: int) -> None:
            nonlocal in_flight
            in_flight -= size
            acknowledged.set()

        while data := await reader.read(WINDOW - in_flight):
            in_flight += len(data)
            self.carried += len(data)
            self.most_in_flight = max(self.most_in_flight, in_flight)
            loop.call_later(self.round_trip / 2, deliver, data)
            await writer.drain()
            if in_flight == WINDOW:
                acknowledged.clear()
                await acknowledged.wait()
        await asyncio.sleep(self.round_trip / 2)
        writer.write_eof()


@contextlib.contextmanager
def slow_link(address: str, port: int, round_trip: float = ROUND_TRIP) -> Iterator[SlowLink]:
    """Leads to this address and port. It runs in a thread, so its clients may block."""
    stop: Future[None] = Future()
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        link = SlowLink(listener.getsockname()[1], (address, port), round_trip)
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        serving = pool.submit(asyncio.run, link.serve(listener, stop))
        try:
            yield link
        finally:
            stop.set_result(None)
            serving.result()
