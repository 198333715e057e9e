"""`swarmctl docker-api`: lets Docker's own clients manage the swarm."""

import asyncio
import gc
import sys
from collections.abc import Callable, Sequence
from contextlib import closing
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import wake_on_signals
from swarm.http.server import HttpServer
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import new_session
from orchestrator.cli.startup.imports import load_pending
from orchestrator.client.target import Endpoint, Target
from orchestrator.docker_api.apis import LIMITS, api_of_swarm
from orchestrator.docker_api.remote import RemoteManagers

SOCKET = "/run/swarm-docker.sock"


def docker_api(
    context: typer.Context,
    socket: Annotated[
        Path, typer.Option("--socket", metavar="PATH", help="Socket to listen on; only this user can connect")
    ] = Path(SOCKET),
) -> None:
    """Serve Docker's API for the swarm, until Ctrl-C.

    `docker service`, `node`, `stack`, `network`, `secret` and `config` work with it. `docker ps`, `logs`, `exec` and `stats`
    show the containers of all nodes. Tools such as Traefik work too. All have the rights of this command."""
    with closing(new_session(context)) as session:  # fails now if it cannot work
        session.control().call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    gc.enable()  # unlike other commands, this one runs for months
    load_pending()
    target = context.find_root().obj or Target()
    asyncio.run(_serve(lambda: target.find().control, socket))


async def _serve(managers: Callable[[], Sequence[Endpoint]], socket: Path) -> None:
    wake_on_signals()
    server = HttpServer(api_of_swarm(RemoteManagers(managers)).answer, LIMITS)
    try:
        await server.start_unix(socket)
    except OSError as error:
        raise FailedPrecondition(f"--socket {socket}: {(error.strerror or str(error)).lower()}") from error
    output.line(f"export DOCKER_HOST=unix://{socket.absolute()}")
    sys.stdout.flush()
    output.note("Set this variable for Docker's clients. Ctrl-C stops the API.")
    try:
        await asyncio.Event().wait()
    finally:
        socket.unlink(missing_ok=True)
