"""One GET request in HTTP/2 without TLS, for its status alone."""

import asyncio
import socket
from collections.abc import AsyncIterator, Iterable
from contextlib import suppress

from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.events import ResponseReceived, StreamReset
from h2.exceptions import H2Error

from agent.containers.url_checks import MAX_RESPONSE, USER_AGENT


async def get_status(
    connection: socket.socket, host: str, target: str, headers: Iterable[tuple[str, str]] = ()
) -> AsyncIterator[int]:
    """Yields the status of the response, if there is one. Raises OSError."""
    loop = asyncio.get_running_loop()
    request = {":method": "GET", ":scheme": "http", ":authority": host, ":path": target, "user-agent": USER_AGENT}
    client = H2Connection(H2Configuration(validate_inbound_headers=False))
    received = 0
    with suppress(H2Error):  # the task speaks another protocol
        client.initiate_connection()
        client.send_headers(1, [*request.items(), *headers], end_stream=True)
        await loop.sock_sendall(connection, client.data_to_send())
        while received < MAX_RESPONSE and (data := await loop.sock_recv(connection, 4096)):
            received += len(data)
            for event in client.receive_data(data):
                if isinstance(event, ResponseReceived):
                    status = dict(event.headers).get(b":status", b"")
                    yield int(status) if len(status) == 3 and status.isdigit() else 0
                if isinstance(event, ResponseReceived | StreamReset):
                    return
            await loop.sock_sendall(connection, client.data_to_send())
