"""`python -m orchestrator.docker_api`: Docker's API of this host.

`swarmd` holds the socket and starts this process at the first connection. It runs until SIGTERM, and sleeps while it has no
clients. Those that connect after SIGTERM wait in the kernel's queue of the socket, until `swarmd` has started the next process.

Only `swarmd` starts it, with pairs of an option and its value:

    --run-dir DIR           of swarmd
    --socket-fd NUMBER      a socket that listens
    --ready-fd NUMBER       gets a line when this process serves
    --tls-fd NUMBER         a TCP socket that listens; optional, as the next two
    --tls DIR               key and certificate for it
    --authority FILE        certificate of the CA of its clients
"""

import asyncio
import gc
import logging
import os
import signal
import socket
import sys
from pathlib import Path

from swarm.concurrency.cancellation import cancel_and_wait
from swarm.host import footprint, logs
from swarm.host.readiness import announce_ready
lazy from swarm.http.server import HttpServer

lazy from orchestrator.client.aio import AsyncCaller

OPTIONS = dict(zip(sys.argv[1::2], sys.argv[2::2], strict=False))
TIDY_DELAY = 1.0  # seconds from the first client until memory is freed
IDLE = 30.0  # seconds without clients until the process sleeps
LAST_ACCEPTED = 0.1  # seconds in which a connection that was accepted at the last moment shows up


async def serve() -> None:
    from swarm.basics.names import CONTROL_SOCKET, NODE_SOCKET

    from orchestrator.client.target import THIS_HOST, Endpoint
    from orchestrator.docker_api.apis import LIMITS, api_of_node
    from orchestrator.docker_api.remote import LocalDaemon, ManagersHere

    run_directory, ready = Path(OPTIONS["--run-dir"]), int(OPTIONS["--ready-fd"])
    node = LocalDaemon(Endpoint(THIS_HOST, str(run_directory / NODE_SOCKET)))
    managers = ManagersHere(run_directory / CONTROL_SOCKET, node)
    server = HttpServer(api_of_node(managers, node).answer, LIMITS)
    await server.start_socket(_socket("--socket-fd"))
    over_tls = None
    if "--tls-fd" in OPTIONS:
        from swarm.identity.peers import TlsFiles

        from orchestrator.docker_api.tls import TlsListener

        over_tls = TlsListener(server, managers, TlsFiles(Path(OPTIONS["--tls"])), Path(OPTIONS["--authority"]))
        await over_tls.start(_socket("--tls-fd"))
    announce_ready(ready)
    logging.getLogger(__package__).info("Docker's API runs as process %d", os.getpid())
    waiting = asyncio.create_task(_rest_between_clients(server, node.caller, managers.caller))
    signal.signal(signal.SIGTERM, lambda *_: waiting.get_loop().call_soon_threadsafe(waiting.cancel))
    gc.freeze()
    await asyncio.wait([waiting])
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # the handler needs the loop, which stops soon
    if over_tls is not None:
        over_tls.stop()
    await server.stop()
    await server.unused(LAST_ACCEPTED)


async def _rest_between_clients(server: HttpServer, *callers: AsyncCaller) -> None:
    """Frees memory regularly while there are clients. Without any, the process has no timer and no channel. Never returns."""
    while True:
        await asyncio.sleep(TIDY_DELAY)
        tidying = asyncio.create_task(footprint.keep_small())
        try:
            await server.unused(IDLE)
        finally:
            await cancel_and_wait(tidying)
        for caller in callers:
            await caller.close_if_unused()
        gc.collect()  # finished calls still refer to their channels
        footprint.release_free_memory()
        if not server.connections:
            await server.used()


def _socket(option: str) -> socket.socket:
    return socket.socket(fileno=int(OPTIONS[option]))


if __name__ == "__main__":
    footprint.bound_heaps()
    os.environ.setdefault("GRPC_VERBOSITY", "NONE")
    logs.set_up(name="swarm-docker-api")
    asyncio.run(serve())
