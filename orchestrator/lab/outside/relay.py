"""Passes connections and DNS queries from sockets in a lab's namespaces to servers on the machine's loopback interface.

Only `relays` starts it: `python -m orchestrator.lab.outside.relay DIRECTORY FD,ADDRESS,PORT…`. Each FD is a listening socket,
followed by its server. DIRECTORY only tells the lab to whom the process belongs.
"""

import asyncio
import os
import socket
import sys
from contextlib import closing, suppress
from functools import partial

NOBODY = 65534
TIMEOUT = 10.0  # seconds for a connection or a reply
MAX_QUERIES = 200  # at a time
CHUNK_BYTES = 65536
type Address = tuple[str, int]


async def relay_queries(listener: socket.socket, server: Address) -> None:
    loop, slots = asyncio.get_running_loop(), asyncio.Semaphore(MAX_QUERIES)

    async def ask(query: bytes, client: Address) -> None:
        with suppress(OSError), socket.socket(listener.family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as asking:
            async with asyncio.timeout(TIMEOUT):
                await loop.sock_connect(asking, server)
                await loop.sock_sendall(asking, query)
                listener.sendto(await loop.sock_recv(asking, CHUNK_BYTES), client)
        slots.release()

    async with asyncio.TaskGroup() as queries:
        while await slots.acquire():
            queries.create_task(ask(*await loop.sock_recvfrom(listener, CHUNK_BYTES)))


async def relay_connections(listener: socket.socket, server: Address) -> None:
    listening = await asyncio.start_server(partial(_connect, server), sock=listener)
    await listening.serve_forever()


async def _connect(server: Address, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
    with suppress(OSError), closing(to_client):
        from_server, to_server = await asyncio.wait_for(asyncio.open_connection(*server), TIMEOUT)
        with closing(to_server):
            await asyncio.gather(_copy(from_client, to_server), _copy(from_server, to_client))


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while data := await reader.read(CHUNK_BYTES):
        writer.write(data)
        await writer.drain()
    writer.write_eof()


async def main(routes: list[str]) -> None:
    os.setgroups([])
    os.setgid(NOBODY)
    os.setuid(NOBODY)
    async with asyncio.TaskGroup() as group:
        for route in routes:
            descriptor, address, port = route.split(",")
            listener = socket.socket(fileno=int(descriptor))
            listener.setblocking(False)
            relay = relay_queries if listener.type == socket.SOCK_DGRAM else relay_connections
            group.create_task(relay(listener, (address, int(port))))


if __name__ == "__main__":
    asyncio.run(main(sys.argv[2:]))
