"""`swarmctl system install | uninstall`: `swarmd` as a service of this host."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Annotated

import typer
from swarm.errors import InvalidArgument

from orchestrator.cli.formatting import output
from orchestrator.servers.installation import installing, layout


def install(
    context: typer.Context,
    *,
    use: Annotated[
        Path | None,
        typer.Option("--use", metavar="DIR", help=f"Run the version in this directory, such as {layout.PREVIOUS}"),
    ] = None,
    no_restart: Annotated[bool, typer.Option("--no-restart", help="Do not start or restart swarmd")] = False,
) -> None:
    """Run this version's swarmd as a systemd service of this host, and create the groups swarm and docker.

    Run it after each `pip install`; the Debian package does so itself. Containers keep running.
    """
    _only_here(context)
    started = asyncio.run(installing.install(use or installing.own_directory(), restart=not no_restart))
    directory = layout.CURRENT.resolve()
    output.line(f"swarmd runs from {directory}" if started else f"swarmd will run from {directory} at its next start")


def _only_here(context: typer.Context) -> None:
    """The user must not believe that the command acts on another host."""
    target = context.obj
    if target.host or target.lab or target.node or target.context:
        raise InvalidArgument(
            f"`system {context.info_name}` acts only on this host; run it there, without --host, --context, --lab, --node "
            "and their variables"
        )
