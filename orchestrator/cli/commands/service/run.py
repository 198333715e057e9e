"""`swarmctl service run`."""

import os
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.errors import InvalidArgument
lazy from swarm.specs.syntax.values import Words
lazy from swarm.v1.control_pb2 import CreateOneOffRequest
lazy from swarm.v1.types_pb2 import OneOff

from orchestrator.cli.flags.commands import CommandFlags
from orchestrator.cli.invocation import Service, session
from orchestrator.cli.startup.lazy import takes
lazy from orchestrator.cli.interactive.one_off import run_one_off


@dataclass
class RunFlags(CommandFlags):
    entrypoint: Annotated[
        str | None, typer.Option("--entrypoint", metavar="COMMAND", help="Override the entrypoint; empty: none")
    ] = None
    interactive: Annotated[
        bool, typer.Option("--interactive/--no-interactive", "-i", help="Forward standard input")
    ] = True
    tty: Annotated[
        bool | None,
        typer.Option("--tty/--no-tty", "-t/-T", help="Allocate a pseudo-terminal (default: if you use a terminal)"),
    ] = None
    rm: Annotated[bool, typer.Option("--rm", help="As in Compose; the container is always removed")] = False


@takes(RunFlags)
def run(
    context: typer.Context,
    service: Service,
    command: Annotated[
        list[str] | None, typer.Argument(metavar="[COMMAND [ARG]…]", help="Default: the service's command")
    ] = None,
    *,
    options: RunFlags,
) -> None:
    """Run a one-off command in a new container with a service's image, variables, secrets, networks and volumes.

    The service needs no running task. Flags come before SERVICE. The exit code is the command's.
    """
    if options.tty and options.interactive and not os.isatty(0):
        raise InvalidArgument("standard input is not a terminal; leave out --tty (-t)")
    arguments = command[1:] if command and command[0] == "--" else command or []
    entrypoint = Words("COMMAND").parse(options.entrypoint or "", "--entrypoint")
    if options.entrypoint is not None and not entrypoint:
        if not arguments:
            raise InvalidArgument("an empty --entrypoint needs a command after the service")
        entrypoint, arguments = arguments, []
    request = CreateOneOffRequest(
        reference=service,
        one_off=OneOff(stdin=options.interactive),
        tty=os.isatty(0) and os.isatty(1) if options.tty is None else options.tty,
        args=arguments,
        entrypoint=entrypoint,
        user=options.user,
        directory=options.workdir,
        env=options.variables(),
    )
    raise typer.Exit(run_one_off(session(context), request))
