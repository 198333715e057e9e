"""`swarmctl service rebalance`."""

import threading
import time
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import task_name
from swarm.v1 import control_pb2 as control

from orchestrator.cli import completion
from orchestrator.cli.commands.service.move import wait_for_volumes
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import session
from orchestrator.cli.progress import wait
from orchestrator.cli.progress.flags import WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.startup.lazy import takes
from orchestrator.client.objects import get_service

STALL_TIMEOUT = 60  # seconds to wait if no further task can move yet


@dataclass
class RebalanceFlags(WaitFlags):
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Show which tasks would move, and move none")] = False


@takes(RebalanceFlags)
def rebalance(
    context: typer.Context,
    services: Annotated[
        list[str] | None,
        typer.Argument(metavar="[SERVICE…]", help="Default: all", autocompletion=completion.names_of("service")),
    ] = None,
    *,
    options: RebalanceFlags,
) -> None:
    """Move tasks from crowded nodes to emptier ones.

    As many tasks move at a time as an update replaces. After Ctrl-C, or with --detach, no further ones begin to move.
    The members of a quorum move apart, with their volumes.
    """
    move_tasks(context, services or [], options)


def move_tasks(context: typer.Context, services: list[str], options: RebalanceFlags) -> None:
    seconds = wait_seconds(options)
    managers = session(context).control()
    request = control.RebalanceServicesRequest(references=services, dry_run=options.dry_run)
    moved, seconds_left = False, STALL_TIMEOUT
    holds: list[str] = []
    while seconds_left:
        response = managers.call(lambda stub: stub.RebalanceServices, request)
        for move in response.moves:
            name = task_name(move.task.service_name, move.task.slot, move.task.node_id)
            output.line(f"{name}: {move.source} → {move.target}")
        show_warnings(each for each in response.holds if each not in holds)
        holds = list(response.holds)
        moved = moved or bool(response.moves)
        if options.dry_run or options.detach or not response.unfinished:
            break
        deadline = time.monotonic() + seconds if seconds is not None else float("inf")
        wait_for_volumes(context, response.volumes, deadline, quiet=options.quiet)
        for service_id in sorted({move.task.service_id for move in response.moves}):
            wait.wait(managers, get_service(managers, service_id), quiet=True, timeout=seconds)
        seconds_left = STALL_TIMEOUT if response.moves else seconds_left - 1
        if not response.moves:
            threading.Event().wait(1)  # wait for old tasks that are still stopping
    if not seconds_left:
        raise FailedPrecondition("no task could move for a minute; see `swarmctl service ls` and try again")
    if not moved and not holds:
        output.note("No task has to move")
