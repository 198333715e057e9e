"""`swarmctl system install | uninstall`: `swarmd` as a service of this host."""

import asyncio
import socket
import sys
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition, InvalidArgument

from orchestrator.cli.formatting import output
from orchestrator.cli.startup.imports import load_pending
from orchestrator.servers.installation import installing, layout
lazy from orchestrator.servers.installation import uninstalling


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

    The Debian package runs this itself. Containers keep running.
    """
    _only_here(context)
    started = asyncio.run(installing.install(use or installing.own_directory(), restart=not no_restart))
    directory = layout.CURRENT.resolve()
    output.line(f"swarmd runs from {directory}" if started else f"swarmd will run from {directory} at its next start")


def uninstall(
    context: typer.Context,
    *,
    volumes: Annotated[bool, typer.Option("--volumes", help="Also remove the volumes of this host")] = False,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask")] = False,
    force: Annotated[
        bool,
        typer.Option("--force", "-f", help="Do not ask, and continue even if the swarm loses data or its quorum"),
    ] = False,
    for_dpkg: Annotated[bool, typer.Option("--for-dpkg", hidden=True)] = False,  # apt has asked, and removes the files
) -> None:
    """Take this host out of its swarm, and remove swarmd with its containers, images and networks.

    Containers get their stop signal. Volumes stay. The Debian package is removed too.
    """
    _only_here(context)
    installing.require_root("uninstall swarmd")
    if not (yes or force or for_dpkg):
        what = "containers, images, networks and VOLUMES" if volumes else "containers, images and networks"
        output.note(f"This removes swarmd from {socket.gethostname()}, with all {what}.")
        output.note("Images that no other node has and no service uses are lost.")
        output.note("Move its volumes first, with `swarmctl node drain`.")
        try:
            typer.confirm("Continue?", abort=True, err=True)
        except typer.Abort as abort:
            if isinstance(abort.__context__, EOFError):
                raise FailedPrecondition("nothing was removed; to skip the question, add --yes") from None
            raise
    asyncio.run(uninstalling.remove_daemon(force=force, volumes=volumes, say=output.line))
    if not for_dpkg:
        sys.stdout.flush()
        # The package has this program's files and its Python, so nothing can be imported afterwards.
        directory = installing.own_directory()
        load_pending()
        asyncio.run(uninstalling.remove_installation())
        output.line("swarmd is uninstalled.")
        if any(layout.SNAPSHOTS.glob("*")):
            output.line(f"Snapshots with the swarm's secrets stay in {layout.SNAPSHOTS}.")
        if directory.exists():
            output.line(f"The files that pip installed stay in {directory}.")


def _only_here(context: typer.Context) -> None:
    """Refuses the options that name another host, and systems other than Linux.

    The user must not believe that the command acts on another host."""
    if sys.platform != "linux":
        raise FailedPrecondition(f"`system {context.info_name}` needs Linux; run it on the server")
    target = context.obj
    if target.host or target.lab or target.node or target.context:
        raise InvalidArgument(
            f"`system {context.info_name}` acts only on this host; run it there, without --host, --context, --lab, --node "
            "and their variables"
        )
