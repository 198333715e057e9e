"""`swarmctl volume move`."""

import time
from typing import Annotated

import typer
from swarm.v1 import control_pb2 as control

from orchestrator.cli import completion
from orchestrator.cli.commands.service.move import (
    MoveFlags,
    note_holds,
    note_older_contents,
    note_split_sets,
    wait_for_services,
    wait_for_volumes,
)
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.cli.progress.flags import wait_seconds
from orchestrator.cli.startup.lazy import takes


@takes(MoveFlags)
def move(
    context: typer.Context,
    volume: Annotated[str, typer.Argument(metavar="VOLUME", help="Name", autocompletion=completion.names_of("volume"))],
    node: Annotated[
        str, typer.Argument(metavar="NODE", help="Target node", autocompletion=completion.names_of("node"))
    ],
    *,
    options: MoveFlags,
) -> None:
    """Move a volume to another node, whether or not tasks use it.

    Its tasks go along, and so do their other volumes. They run until the copy is compared, and stop for the last differences.
    If anything fails before that, all stays where it was.
    """
    managers, seconds = session(context).control(), wait_seconds(options)
    request = control.MoveVolumeRequest(
        name=volume, node=node, dry_run=options.dry_run, rate=options.bytes_per_second()
    )
    response = managers.call(lambda stub: stub.MoveVolume, request)
    if not response.volumes:
        output.note(f"{volume} is on {node} already, and stays there")
        return
    for name in (*(f"volume {each.spec.name}" for each in response.volumes), *response.services):
        output.line(f"{name} → {node}")
    note_older_contents(managers, response.volumes, node)
    note_split_sets(managers, response.volumes, node)
    if options.dry_run:
        return
    for service in response.services:
        note_holds(context, service)
    if not options.detach:
        deadline = time.monotonic() + seconds if seconds is not None else float("inf")
        wait_for_volumes(context, response.volumes, deadline, quiet=options.quiet)
        wait_for_services(managers, response.services, seconds, quiet=options.quiet)
        output.line(f"{volume} is on {node}")
