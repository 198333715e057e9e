"""Exporters in a network namespace of their own, which has only loopback. They need root."""

import asyncio
import socket
import subprocess
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress

from agent.containers.url_checks import socket_beside

_IP_FREEBIND = 15  # linux/in.h
Respond = Callable[[str], bytes | None]  # gets the path; None: never responds


def ok(page: bytes, headers: str = "") -> bytes:
    """A response. It has no content type unless `headers` has one."""
    return f"HTTP/1.0 200 OK\r\n{headers}\r\n".encode() + page


class Exporters:
    def __init__(self, pid: int, stack: AsyncExitStack) -> None:
        self.pid, self._stack = pid, stack
        self.requests: list[tuple[int, str]] = []  # ports and heads

    async def serve(self, port: int, respond: Respond, address: str = "0.0.0.0") -> None:
        async def handle(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with closing(writer), suppress(ConnectionError):
                head = (await reader.readuntil(b"\r\n\r\n")).decode()
                self.requests.append((port, head))
                if (response := respond(head.split()[1])) is None:
                    await reader.read()
                else:
                    writer.write(response)
                    await writer.drain()

        listener = await socket_beside(self.pid, socket.AF_INET6 if ":" in address else socket.AF_INET)
        listener.setsockopt(socket.SOL_IP, _IP_FREEBIND, 1)
        listener.bind((address, port))
        self._stack.callback((await asyncio.start_server(handle, sock=listener)).close)


@asynccontextmanager
async def exporters() -> AsyncIterator[Exporters]:
    command = "unshare", "--net", "sh", "-c", "ip link set lo up && echo && exec cat"
    async with AsyncExitStack() as stack:
        process = await asyncio.create_subprocess_exec(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        stack.push_async_callback(process.communicate, b"\n")  # closes its input
        assert process.stdout is not None and await process.stdout.readline()
        yield Exporters(process.pid, stack)
