"""`swarmctl stack rm`, and what `deploy --prune` removes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer
from swarm.errors import SwarmError

from orchestrator.cli.commands.stack.execution import drop_routes, remove
from orchestrator.cli.commands.stack.present import of_stack, read_present
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, for_each, session
from orchestrator.cli.objects import list_services, wait_until_gone
from orchestrator.stacks.model import Present, Stack
from orchestrator.stacks.plan import Remove, before_removals, removals


def rm(
    context: typer.Context,
    names: Annotated[list[str], typer.Argument(metavar="STACK…", help="Names of stacks")],
    _detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Accepted for compatibility: the command always waits for the tasks")
    ] = False,
) -> None:
    """Remove stacks: services, networks, secrets and configs. Their volumes stay."""
    managers = session(context).control()
    stopping = {name: begin_removal(managers, Stack(name)) for name in names}  # the tasks of all stacks stop together

    def finish(name: str) -> None:
        if not finish_removal(managers, Stack(name), stopping[name]):
            output.note(f"Nothing found in stack: {name}")

    for_each(stopping, finish)


def begin_removal(managers: Managers, stack: Stack) -> list[Remove]:
    """Starts to remove the services that `stack` does not name, and returns these steps."""
    present = Present(services=list_services(managers, [of_stack(stack.name)]))
    steps = removals(stack, present)
    for drop in before_removals(present, steps):
        drop_routes(managers, drop)
    for step in steps:
        remove(managers, step)
    return steps


def finish_removal(managers: Managers, stack: Stack, services: Sequence[Remove]) -> bool:
    """Waits until the services are gone, then removes the other objects. Returns whether there was anything to remove.

    Removes what it can. Then raises the errors of the rest, as one."""
    for step in services:
        wait_until_gone(managers, step.stored.id)
    steps = [step for step in removals(stack, read_present(managers, of_stack(stack.name))) if step.kind != "service"]
    failures: list[SwarmError] = []
    for step in steps:
        try:
            remove(managers, step)
        except SwarmError as error:
            failures.append(error)
    if failures:
        raise type(failures[0])("\n".join(map(str, failures)))
    return bool(services or steps)
