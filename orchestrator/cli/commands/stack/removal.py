"""`swarmctl stack rm`."""

import time
from collections.abc import Sequence
from typing import Annotated

import typer
from swarm.basics.errors import DeadlineExceeded

from orchestrator.cli.commands.stack.clones import stored_stack
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import Managers, for_each, session
from orchestrator.cli.progress.flags import show_warnings
from orchestrator.client.stacks.removal import begin_removal, check_unshared, finish_removal, forget_releases
from orchestrator.client.stacks.target import RemoteTarget
from orchestrator.stacks.model import Stack

CLONE_TIMEOUT = 120.0  # seconds


def rm(
    context: typer.Context,
    names: Annotated[list[str], typer.Argument(metavar="STACK…", help="Names of stacks")],
    _detach: Annotated[
        bool, typer.Option("--detach", "-d", help="Accepted for compatibility: the command always waits for the tasks")
    ] = False,
) -> None:
    """Remove stacks: services, networks, secrets, configs and releases. Their volumes stay.

    A clone (--data-from) is removed with its volumes.
    """
    target = RemoteTarget(session(context).control(), show_warnings)
    check_unshared(target, names)
    remove_stacks(target, names)


def remove_stacks(target: RemoteTarget, names: Sequence[str]) -> None:
    """Removes what it can, also if other services use some of their objects."""
    clones = [name for name in names if stored_stack(target.managers, name).HasField("copy")]
    forget_releases(target, names)
    stopping = {
        name: begin_removal(target, Stack(name), output.line) for name in names if name not in clones
    }  # their tasks stop together

    def finish(name: str) -> None:
        if name in clones:
            _await_clone(target.managers, name)
        elif not finish_removal(target, Stack(name), stopping[name], output.line):
            output.note(f"Nothing found in stack: {name}")

    for_each(dict.fromkeys(names), finish)


def _await_clone(managers: Managers, name: str) -> None:
    """Waits until the leader has removed the clone."""
    output.line(f"Removing the clone {name} with its volumes")
    deadline = time.monotonic() + CLONE_TIMEOUT
    while stored_stack(managers, name).removing:
        if time.monotonic() > deadline:
            raise DeadlineExceeded(f"the removal of stack {name} continues in the background; see `swarmctl status`")
        time.sleep(0.5)
