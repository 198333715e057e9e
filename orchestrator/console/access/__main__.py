"""`python -m orchestrator.console.access DESCRIPTOR` serves the console on an inherited socket.

Each line of the input holds `ConsoleSettings` as JSON, and gets an empty line in return. The process exits at the end of its
input. Only `swarmd` starts it (`agent.proxy.console`).
"""

import asyncio
import json
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import suppress

from swarm.basics.clock import SystemClock
from swarm.host import logs
from swarm.http.messages import Limits
from swarm.http.server import HttpServer
from swarm.specs.https.console import ConsoleSettings

from orchestrator.console.access.gate import Gate
from orchestrator.console.access.managers import ManagerEndpoints
from orchestrator.console.access.sessions import RESPONSE_TIMEOUT

LIMITS = Limits(connections=1000, head_bytes=40 << 10, client_timeout=30.0, response=RESPONSE_TIMEOUT)
MAX_LINE = 1 << 20  # bytes


async def _settings() -> AsyncIterator[ConsoleSettings]:
    lines = asyncio.StreamReader(MAX_LINE)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    with suppress(BrokenPipeError):
        async for line in lines:
            yield ConsoleSettings(**json.loads(line))
            os.write(sys.stdout.fileno(), b"\n")
    os._exit(0)  # the threads of open pages may wait for a manager


async def serve(listener: socket.socket) -> None:
    settings = _settings()
    managers = ManagerEndpoints(await anext(settings))
    gate = Gate(managers, SystemClock())
    await HttpServer(gate.handle, LIMITS).start_socket(listener)
    async with asyncio.TaskGroup() as group:
        group.create_task(gate.sessions.watch())
        async for newest in settings:
            managers.settings = newest


if __name__ == "__main__":
    logs.set_up()
    asyncio.run(serve(socket.socket(fileno=int(sys.argv[1]))))
