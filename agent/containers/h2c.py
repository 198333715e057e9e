"""One request in HTTP/2 without TLS, on a connection of its own."""

import asyncio
import socket
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import aclosing, suppress

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import Event, ResponseReceived, StreamEnded, StreamReset
from h2.exceptions import H2Error

from agent.containers.check_requests import MAX_RESPONSE, USER_AGENT


async def request(
    connection: socket.socket, host: str, target: str, headers: Iterable[tuple[str, str]], body: bytes = b""
) -> AsyncGenerator[Event]:
    """Sends a GET request, or a POST request if there is a body, and yields the events until the response ends.

    The body must fit into one frame of 16 KiB. The events end early if the server speaks another protocol. Raises OSError."""
    loop = asyncio.get_running_loop()
    head = {":method": "POST" if body else "GET", ":scheme": "http", ":authority": host, ":path": target}
    client = H2Connection(H2Configuration(validate_inbound_headers=False))
    received = 0
    with suppress(H2Error):
        client.initiate_connection()
        client.send_headers(1, [*head.items(), ("user-agent", USER_AGENT), *headers], end_stream=not body)
        if body:
            client.send_data(1, body, end_stream=True)
        await loop.sock_sendall(connection, client.data_to_send())
        while received < MAX_RESPONSE and (data := await loop.sock_recv(connection, 4096)):
            received += len(data)
            for event in client.receive_data(data):
                if isinstance(event, StreamEnded | StreamReset):
                    return
                yield event
            await loop.sock_sendall(connection, client.data_to_send())


async def get_status(
    connection: socket.socket, host: str, target: str, headers: Iterable[tuple[str, str]] = ()
) -> AsyncIterator[int]:
    """Yields the status of the response, if there is one. Raises OSError."""
    async with aclosing(request(connection, host, target, headers)) as events:
        async for event in events:
            if isinstance(event, ResponseReceived):
                status = dict(event.headers).get(b":status", b"")
                yield int(status) if len(status) == 3 and status.isdigit() else 0
                return
