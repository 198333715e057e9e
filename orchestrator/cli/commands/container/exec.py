"""`swarmctl exec | attach | debug`: runs commands in running tasks and containers, and shows their output."""

from __future__ import annotations

import contextlib
import os
import sys
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Annotated

import typer

from orchestrator.cli.container_host import container_named, session_caller
from orchestrator.cli.invocation import DETACH_KEYS, ContainerOrTask, DetachKeys, OnNode, session
from orchestrator.cli.lazy import takes

if TYPE_CHECKING:
    from swarm.v1 import inside_pb2 as inside


@dataclass
class ExecFlags:
    interactive: Annotated[bool, typer.Option("--interactive", "-i", help="Forward standard input")] = False
    tty: Annotated[bool, typer.Option("--tty", "-t", help="Allocate a pseudo-terminal")] = False
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Leave the command running in the background")] = False
    env: Annotated[
        list[str] | None, typer.Option("--env", "-e", metavar="NAME[=VALUE]", help="Set a variable; may be repeated")
    ] = field(default=None)
    env_file: Annotated[
        list[str] | None, typer.Option("--env-file", metavar="FILE", help="File with a NAME=VALUE on each line")
    ] = None
    user: Annotated[str, typer.Option("--user", "-u", metavar="NAME|UID[:GROUP|GID]", help="Run as this user")] = ""
    workdir: Annotated[str, typer.Option("--workdir", "-w", metavar="DIR", help="Working directory")] = ""
    detach_keys: DetachKeys = DETACH_KEYS
    privileged: Annotated[
        bool, typer.Option("--privileged", help="Run with all capabilities; for tasks, use `debug`")
    ] = False
    node: OnNode = ""


@takes(ExecFlags)
def exec_(
    context: typer.Context,
    target: ContainerOrTask,
    command: Annotated[list[str], typer.Argument(metavar="COMMAND [ARG]…", help="Command to run")],
    *,
    options: ExecFlags,
) -> None:
    """Run a command in a running task on any node, or in a standalone container."""
    from swarm.v1 import inside_pb2 as inside

    interactive = options.interactive and not options.detach
    opening = inside.Opening(
        reference=target,
        stdin=interactive,
        exec=inside.ExecCommand(
            arguments=command,
            environment=_environment(options),
            directory=options.workdir,
            user=options.user,
            privileged=options.privileged,
        ),
    )
    code = _run_session(
        context, opening, tty=options.tty, keys=options.detach_keys, detached=options.detach, node=options.node
    )
    raise typer.Exit(code)


def attach(
    context: typer.Context,
    target: ContainerOrTask,
    *,
    sig_proxy: Annotated[
        bool, typer.Option("--sig-proxy/--no-sig-proxy", help="Forward Ctrl-C and other signals, instead of detaching")
    ] = True,
    no_stdin: Annotated[bool, typer.Option("--no-stdin", help="Do not forward standard input")] = False,
    detach_keys: DetachKeys = DETACH_KEYS,
    node: OnNode = "",
) -> None:
    """Attach to a running task or container: show its new output, forward signals, and exit with its exit code.

    A standalone container also gets standard input.
    """
    from swarm.v1 import inside_pb2 as inside

    from orchestrator.cli.attach import attach_terminal
    from orchestrator.cli.exec_client import Client

    connection = session(context)
    if found := container_named(connection, node, target):
        raise typer.Exit(attach_terminal(*found, stdin=not no_stdin, keys=detach_keys, forward_signals=sig_proxy))
    opening = inside.Opening(reference=target, attach=inside.AttachTask())
    raise typer.Exit(Client(connection.inside(), opening, forward_signals=sig_proxy).run())


def debug(
    context: typer.Context,
    target: ContainerOrTask,
    command: Annotated[list[str] | None, typer.Argument(metavar="[COMMAND [ARG]…]", help="Default: a shell")] = None,
    *,
    node: OnNode = "",
) -> None:
    """Open a shell with the tools of the host in a running task: its processes, its network, its host name.

    For images without a shell. The files of the task are in /proc/1/root.
    """
    from swarm.v1 import inside_pb2 as inside

    opening = inside.Opening(reference=target, stdin=True, debug=inside.DebugShell(arguments=command or []))
    raise typer.Exit(_run_session(context, opening, tty=sys.stdin.isatty(), keys="", node=node))


def _run_session(
    context: typer.Context, opening: inside.Opening, *, tty: bool, keys: str, detached: bool = False, node: str = ""
) -> int:
    """Runs a session on this terminal. Returns the exit code."""
    from swarm.errors import InvalidArgument
    from swarm.v1 import inside_pb2 as inside

    from orchestrator.cli import terminal
    from orchestrator.cli.exec_client import Client
    from orchestrator.client import detach_keys

    if tty:
        rows, columns = terminal.size()
        opening.terminal.CopyFrom(inside.TerminalSize(rows=rows, columns=columns))
    if tty and opening.stdin and not sys.stdin.isatty():
        raise InvalidArgument("standard input is not a terminal; leave out --tty (-t)")
    client = Client(
        session_caller(session(context), opening, node), opening, keys=detach_keys.keys(keys), detached=detached
    )
    with terminal.raw(0) if tty and opening.stdin else contextlib.nullcontext():
        return client.run()


def _environment(options: ExecFlags) -> list[str]:
    """The variables of env files and of the command line. The command line has priority."""
    from swarm.specs.fields import environment, environment_file

    from orchestrator.cli.text_files import read_text

    lines = [line for path in options.env_file or () for line in environment_file(read_text(path), path)]
    return environment([*lines, *(options.env or ())], os.environ)
