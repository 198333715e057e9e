"""`swarmctl dashboard`: serves a web page about the swarm, to this machine only."""

from __future__ import annotations

import asyncio
import gc
import os
import secrets
import sys
import tempfile
import webbrowser
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from html import escape
from pathlib import Path
from typing import Annotated

import typer
from swarm.errors import FailedPrecondition
from swarm.http.messages import Limits
from swarm.http.server import HttpServer
from swarm.v1 import control_pb2 as control

from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import new_session
from orchestrator.console.guard import Guard
from orchestrator.console.site import Site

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
    browser: Annotated[
        bool, typer.Option("--browser/--no-browser", show_default=False, help="Open a browser if there is one")
    ] = True,
) -> None:
    """Show the swarm in a browser, until Ctrl-C.

    The dashboard has the rights of this command. Its link works in one browser, on this machine."""
    with closing(new_session(context)) as session:  # fails now if it cannot work
        session.control(stale=True).call(lambda stub: stub.GetInfo, control.GetInfoRequest())
    gc.enable()  # unlike other commands, this one runs for hours
    guard = Guard(lambda: secrets.token_urlsafe(TOKEN_BYTES))
    asyncio.run(_serve(guard, Site(lambda: new_session(context)), port, browser))


async def _serve(guard: Guard, site: Site, port: int, browser: bool) -> None:
    server = HttpServer(partial(guard.handle, site), Limits(connections=MAX_CONNECTIONS, response=RESPONSE_TIMEOUT))
    try:
        await server.start("127.0.0.1", port)
    except OSError as error:
        raise FailedPrecondition(f"--port {port}: {(error.strerror or str(error)).lower()}; choose another") from error
    link = guard.link(server.port)
    output.line(link)
    sys.stdout.flush()
    output.note("Open this link on this machine. It works in one browser. Ctrl-C stops the dashboard.")
    if browser and _has_desktop():
        with _private_page(link) as page:
            await asyncio.to_thread(webbrowser.open, page.as_uri())
            with suppress(TimeoutError):
                async with asyncio.timeout(BROWSER_TIMEOUT):
                    await guard.opened.wait()
    await asyncio.Event().wait()


@contextmanager
def _private_page(link: str) -> Iterator[Path]:
    """A page that leads to the link. All users of this machine can read a browser's arguments, so these name only this
    file. It is in the home directory, because browsers from Snap packages see neither /tmp nor hidden directories."""
    home = os.path.expanduser("~")  # noqa: PTH111 – Path raises if there is none
    directory = home if os.access(home, os.W_OK) else None
    descriptor, name = tempfile.mkstemp(prefix="swarm-dashboard-", suffix=".html", dir=directory)  # with mode 0600
    try:
        with os.fdopen(descriptor, "w") as file:
            file.write(
                f'<!doctype html><title>swarm</title><meta http-equiv="refresh" content="0; url={escape(link)}">'
            )
        yield Path(name)
    finally:
        Path(name).unlink(missing_ok=True)


def _has_desktop() -> bool:
    """Without one, `webbrowser` would open a text browser in this terminal."""
    return sys.platform == "darwin" or bool(os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY"))
