"""`swarmctl stack rm`, and what `deploy --prune` removes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import typer
from swarm.feature_levels import STACK_RELEASES
from swarm.v1.control_pb2 import RemoveRequest

from orchestrator.cli.commands.stack.present import feature_level, of_stack, read_present
from orchestrator.cli.commands.stack.target import RemoteTarget
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, for_each, session
from orchestrator.client.objects import list_services, wait_until_gone
from orchestrator.stacks.execution import execute, remove_objects, service_removals
from orchestrator.stacks.model import Present, Stack
from orchestrator.stacks.plan import Remove, removals


def rm(
    context: typer.Context,
    names: Annotated[list[str], typer.Argument(metavar="STACK…", help="Names of stacks")],
    _detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Accepted for compatibility: the command always waits for the tasks")
    ] = False,
) -> None:
    """Remove stacks: services, networks, secrets, configs and releases. Their volumes stay."""
    managers = session(context).control()
    if feature_level(managers) >= STACK_RELEASES:
        for name in names:  # first, so that no release restores anything
            managers.call(lambda stub: stub.ForgetStack, RemoveRequest(reference=name))
    stopping = {name: begin_removal(managers, Stack(name)) for name in names}  # the tasks of all stacks stop together

    def finish(name: str) -> None:
        if not finish_removal(managers, Stack(name), stopping[name]):
            output.note(f"Nothing found in stack: {name}")

    for_each(stopping, finish)


def begin_removal(managers: Managers, stack: Stack) -> list[Remove]:
    """Starts to remove the services that `stack` does not name, and returns these steps."""
    present = Present(services=list_services(managers, [of_stack(stack.name)]))
    for line in execute(RemoteTarget(managers), service_removals(stack, present)):
        output.line(line)
    return removals(stack, present)


def finish_removal(managers: Managers, stack: Stack, services: Sequence[Remove]) -> bool:
    """Waits until the services are gone, then removes the other objects. Returns whether there was anything to remove."""
    for step in services:
        wait_until_gone(managers, step.stored.id)
    present = read_present(managers, of_stack(stack.name))
    for line in remove_objects(RemoteTarget(managers), stack, present):
        output.line(line)
    return bool(services or removals(stack, present))
