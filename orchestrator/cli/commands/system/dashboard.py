"""`swarmctl dashboard`: serves a web page about the swarm, to this machine only."""

import asyncio
import gc
import secrets
import sys
import webbrowser
from contextlib import closing, suppress
from functools import partial
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition
from swarm.concurrency.cancellation import wake_on_signals
from swarm.http.messages import Limits
from swarm.http.server import HttpServer
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import output
from orchestrator.cli.interactive.browser import BrowserFlag, has_desktop, private_page
from orchestrator.cli.invocation import new_session
from orchestrator.cli.startup.imports import load_pending
from orchestrator.console.guard import Guard
from orchestrator.console.site import UserSite

RESPONSE_TIMEOUT = 60.0  # seconds; a manager may ask a registry, and look for a leader
MAX_CONNECTIONS = 64
TOKEN_BYTES = 16  # the link with two tokens fits into 80 columns
BROWSER_TIMEOUT = 30.0  # seconds in which a browser starts and reads its first page


def dashboard(
    context: typer.Context,
    port: Annotated[
        int,
        typer.Option("--port", metavar="PORT", min=0, max=65535, show_default="any free one", help="Port on 127.0.0.1"),
    ] = 0,
    browser: BrowserFlag = True,
) -> None:
    """Show the swarm in a browser, until Ctrl-C.

    The console has the rights of this command. Its link works in one browser, on this machine."""
    with closing(new_session(context)) as session:  # fails now if it cannot work
        session.control(stale=True).call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    gc.enable()  # unlike other commands, this one runs for hours
    load_pending()
    guard = Guard(lambda: secrets.token_urlsafe(TOKEN_BYTES))
    asyncio.run(_serve(guard, UserSite(lambda: new_session(context)), port, browser))


async def _serve(guard: Guard, site: UserSite, port: int, browser: bool) -> None:
    wake_on_signals()
    server = HttpServer(partial(guard.handle, site), Limits(connections=MAX_CONNECTIONS, response=RESPONSE_TIMEOUT))
    try:
        await server.start("127.0.0.1", port)
    except OSError as error:
        raise FailedPrecondition(f"--port {port}: {(error.strerror or str(error)).lower()}; choose another") from error
    link = guard.link(server.port)
    output.line(link)
    sys.stdout.flush()
    output.note("Open this link on this machine. It works in one browser. Ctrl-C stops the console.")
    if browser and has_desktop():
        with private_page(link) as page:
            await asyncio.to_thread(webbrowser.open, page.as_uri())
            with suppress(TimeoutError):
                async with asyncio.timeout(BROWSER_TIMEOUT):
                    await guard.opened.wait()
    await asyncio.Event().wait()
