"""`swarmctl exec | attach | debug`: runs commands in running tasks and containers, and shows their output."""

import contextlib
import os
import sys
from dataclasses import dataclass
from typing import Annotated
lazy import fcntl
lazy import termios

import typer
from swarm.basics.errors import InvalidArgument
lazy from swarm.v1 import inside_pb2 as inside

from orchestrator.cli import hints
from orchestrator.cli.container_host import container_named, session_caller
from orchestrator.cli.flags.commands import CommandFlags
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import DETACH_KEYS, ContainerOrTask, DetachKeys, OnNode, session
from orchestrator.cli.startup.lazy import takes
lazy from orchestrator.cli.interactive import terminal
lazy from orchestrator.cli.interactive.attach import attach_terminal
lazy from orchestrator.cli.interactive.exec_client import Client


@dataclass
class ExecFlags(CommandFlags):
    interactive: Annotated[bool, typer.Option("--interactive", "-i", help="Forward standard input")] = False
    tty: Annotated[bool, typer.Option("--tty", "-t", help="Allocate a pseudo-terminal")] = False
    no_tty: Annotated[
        bool, typer.Option("--no-tty", "-T", help="As in Compose: forward standard input, without a terminal")
    ] = False
    detach: Annotated[bool, typer.Option("--detach", "-d", help="Leave the command running in the background")] = False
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
    interactive = (options.interactive or options.no_tty) and not options.detach
    opening = inside.Opening(
        reference=target,
        stdin=interactive,
        exec=inside.ExecCommand(
            arguments=command,
            environment=options.variables(),
            directory=options.workdir,
            user=options.user,
            privileged=options.privileged,
        ),
    )
    code = _run_session(
        context,
        opening,
        tty=options.tty and not options.no_tty,
        keys=options.detach_keys,
        detached=options.detach,
        node=options.node,
    )
    if not (interactive or options.detach) and _has_unread_input():
        output.note("Warning: the command did not get your standard input; add -i to forward it")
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
    opening = inside.Opening(reference=target, stdin=True, debug=inside.DebugShell(arguments=command or []))
    raise typer.Exit(_run_session(context, opening, tty=sys.stdin.isatty(), keys="", node=node))


def _run_session(
    context: typer.Context, opening: inside.Opening, *, tty: bool, keys: str, detached: bool = False, node: str = ""
) -> int:
    """Runs a session on this terminal. Returns the exit code."""
    from orchestrator.client import detach_keys

    if tty:
        rows, columns = terminal.size()
        opening.terminal.CopyFrom(inside.TerminalSize(rows=rows, columns=columns))
    if tty and opening.stdin and not sys.stdin.isatty():
        raise InvalidArgument("standard input is not a terminal; leave out --tty (-t)")
    target = opening.reference  # the session replaces it by an id
    client = Client(
        session_caller(session(context), opening, node), opening, keys=detach_keys.keys(keys), detached=detached
    )
    with terminal.raw(0) if tty and opening.stdin else contextlib.nullcontext():
        exit_code = client.run()
    if client.is_command_missing and opening.HasField("exec"):
        hints.print_debug_hint(context, target, node)
    return exit_code


def _has_unread_input() -> bool:
    """Whether standard input is a file or a pipe with data. Scripts often inherit an empty pipe."""
    try:
        return not os.isatty(0) and any(fcntl.ioctl(0, termios.FIONREAD, bytes(4)))
    except OSError:  # it is closed, or a device
        return False
