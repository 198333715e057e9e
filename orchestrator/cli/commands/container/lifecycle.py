"""`swarmctl start | stop | restart | kill | pause | unpause | rm | rename | wait | update | commit | export | container prune`:
changes and exports standalone containers."""

import sys
from collections.abc import Callable
from dataclasses import dataclass
from typing import Annotated, Any

import typer
from google.protobuf.duration_pb2 import Duration
from swarm.basics.errors import InvalidArgument, NoSuchContainer
from swarm.specs.syntax.setting import Given
from swarm.v1 import containers_pb2 as containers
lazy from google.protobuf.message import Message

from orchestrator.cli import hints
from orchestrator.cli.container_host import CALL_TIMEOUT, ContainerHost
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import (
    DETACH_KEYS,
    Container,
    Containers,
    DetachKeys,
    NoConfirmation,
    OnNode,
    for_each,
    session,
)
from orchestrator.cli.startup.lazy import takes
from orchestrator.docker.containers import is_up
from orchestrator.docker.run_settings import changed_limits, limit_flags
from orchestrator.wording import words
lazy from orchestrator.cli.images.transfers import write_archive
lazy from orchestrator.cli.interactive.attach import attach_terminal

FILES_TIMEOUT = 3600.0

StopSignal = Annotated[
    str, typer.Option("--signal", "-s", metavar="SIGNAL", help="Stop signal (default: the container's)")
]
Seconds = Annotated[
    int | None,
    typer.Option(
        "--time",
        "--timeout",
        "-t",
        metavar="SECONDS",
        help="Seconds until it is killed (default: the container's; -1: never)",
    ),
]


def _each(
    context: typer.Context,
    node: str,
    references: list[str],
    method: Callable[[Any], Any],
    request: Callable[[str], Message],
    *,
    timeout: float = CALL_TIMEOUT,
) -> None:
    """Calls the method for each container, and prints the references of those where it worked."""
    host = ContainerHost(session(context), node)

    def act(reference: str) -> None:
        host.containers.call(method, request(reference), timeout=timeout)
        output.line(reference)

    for_each(references, act)


def _by_reference(reference: str) -> Message:
    return containers.ContainerRequest(reference=reference)


def start(
    context: typer.Context,
    references: Containers,
    *,
    attach: Annotated[bool, typer.Option("--attach", "-a", help="Show its output until it exits")] = False,
    interactive: Annotated[bool, typer.Option("--interactive", "-i", help="Forward standard input")] = False,
    detach_keys: DetachKeys = DETACH_KEYS,
    node: OnNode = "",
) -> None:
    """Start stopped or newly created containers."""
    if not attach and not interactive:
        _each(context, node, references, lambda stub: stub.Start, _by_reference)
        return
    if len(references) > 1:
        raise InvalidArgument("only one container can have this terminal; start the others without --attach")
    host = ContainerHost(session(context), node)
    raise typer.Exit(attach_terminal(host, host.find(references[0]), start=True, stdin=interactive, keys=detach_keys))


def stop(
    context: typer.Context,
    references: Containers,
    *,
    seconds: Seconds = None,
    signal: StopSignal = "",
    node: OnNode = "",
) -> None:
    """Stop containers. They can be started again."""
    request, timeout = _stopping(seconds, signal)
    _each(context, node, references, lambda stub: stub.Stop, request, timeout=timeout)


def restart(
    context: typer.Context,
    references: Containers,
    *,
    seconds: Seconds = None,
    signal: StopSignal = "",
    node: OnNode = "",
) -> None:
    """Restart containers."""
    request, timeout = _stopping(seconds, signal)
    _each(context, node, references, lambda stub: stub.Restart, request, timeout=timeout)


def _stopping(seconds: int | None, signal: str) -> tuple[Callable[[str], Message], float]:
    """The request for a reference, and the timeout of the call."""
    span = None if seconds is None else Duration(seconds=seconds)
    timeout = FILES_TIMEOUT if seconds is None or seconds < 0 else CALL_TIMEOUT + seconds
    return lambda each: containers.StopContainerRequest(reference=each, timeout=span, signal=signal), timeout


def kill(
    context: typer.Context,
    references: Containers,
    *,
    signal: Annotated[str, typer.Option("--signal", "-s", metavar="SIGNAL", help="Signal to send")] = "KILL",
    node: OnNode = "",
) -> None:
    """Send a signal to containers."""

    def request(reference: str) -> Message:
        return containers.SignalContainerRequest(reference=reference, signal=signal)

    _each(context, node, references, lambda stub: stub.Signal, request)


def pause(context: typer.Context, references: Containers, *, node: OnNode = "") -> None:
    """Pause all processes of containers."""
    _each(context, node, references, lambda stub: stub.Pause, _by_reference)


def unpause(context: typer.Context, references: Containers, *, node: OnNode = "") -> None:
    """Resume paused containers."""
    _each(context, node, references, lambda stub: stub.Unpause, _by_reference)


def rm(
    context: typer.Context,
    references: Containers,
    *,
    force: Annotated[
        bool, typer.Option("--force", "-f", help="Kill running containers, and ignore missing ones")
    ] = False,
    volumes: Annotated[bool, typer.Option("--volumes", "-v", help="Also remove their anonymous volumes")] = False,
    node: OnNode = "",
) -> None:
    """Remove containers with their files."""
    host = ContainerHost(session(context), node)

    def remove(reference: str) -> None:
        request = containers.RemoveContainerRequest(reference=reference, force=force, volumes=volumes)
        try:
            host.containers.call(lambda stub: stub.Remove, request, timeout=CALL_TIMEOUT)
        except NoSuchContainer as error:
            if not force:
                raise
            output.note(str(error))
            if output.is_terminal(sys.stderr):  # scripts expect this miss, and should not wait for a hint
                hints.print_hints(context, {reference: error})
        else:
            output.line(reference)

    for_each(references, remove)


def rename(
    context: typer.Context,
    reference: Container,
    name: Annotated[str, typer.Argument(metavar="NAME", help="New name")],
    *,
    node: OnNode = "",
) -> None:
    """Rename a container."""
    request = containers.RenameContainerRequest(reference=reference, name=name)
    ContainerHost(session(context), node).containers.call(lambda stub: stub.Rename, request)


def wait(context: typer.Context, references: Containers, *, node: OnNode = "") -> None:
    """Wait until containers exit, and print their exit codes."""
    host = ContainerHost(session(context), node)

    def wait_for(reference: str) -> None:
        request = containers.WaitContainerRequest(reference=reference)
        for response in host.containers.stream(lambda stub: stub.Wait, lambda: request):
            if response.ended:
                output.line(str(response.exit_code))

    for_each(references, wait_for)


@dataclass
class UpdateFlags:
    """The flags of `update` beside the limits."""

    node: OnNode = ""


@takes(UpdateFlags, limit_flags())
def update(context: typer.Context, references: Containers, *, options: UpdateFlags, given: Given) -> None:
    """Change the limits and the restart policy of containers. For services, use `service update`."""
    if not given:
        raise InvalidArgument("nothing to change; name a limit, as in --memory 512m")
    host = ContainerHost(session(context), options.node)

    def change(reference: str) -> None:
        found = host.find(reference)
        request = containers.UpdateContainerRequest(reference=found.id, spec=changed_limits(found.spec, given))
        for warning in host.containers.call(lambda stub: stub.Update, request, timeout=CALL_TIMEOUT).warnings:
            output.note(f"Warning: {warning}")
        output.line(reference)

    for_each(references, change)


def commit(
    context: typer.Context,
    reference: Container,
    image: Annotated[str, typer.Argument(metavar="[IMAGE]", help="NAME[:TAG] of the new image")] = "",
    *,
    author: Annotated[str, typer.Option("--author", "-a", metavar="NAME", help="Author of the image")] = "",
    change: Annotated[
        list[str] | None,
        typer.Option("--change", "-c", metavar="INSTRUCTION", help='For example CMD ["sh"] or ENV A=b'),
    ] = None,
    message: Annotated[str, typer.Option("--message", "-m", metavar="TEXT", help="Commit message")] = "",
    pause: Annotated[bool, typer.Option("--pause", "-p", help="Pause the container during the commit")] = True,
    node: OnNode = "",
) -> None:
    """Create an image from a container's changes."""
    request = containers.CommitRequest(
        reference=reference, image=image, changes=change or (), message=message, author=author, pause=pause
    )
    host = ContainerHost(session(context), node)
    output.line(host.containers.call(lambda stub: stub.Commit, request, timeout=FILES_TIMEOUT).image_id)


def export(
    context: typer.Context,
    reference: Container,
    *,
    target: Annotated[str, typer.Option("--output", "-o", metavar="FILE", help="Output file (default: stdout)")] = "-",
    node: OnNode = "",
) -> None:
    """Export a container's filesystem as a tar archive."""
    if target == "-" and sys.stdout.isatty():
        raise InvalidArgument("refusing to write an archive to a terminal; name a file with --output, or use a pipe")
    host = ContainerHost(session(context), node)
    found = containers.ContainerRequest(reference=host.find(reference).id)
    write_archive(host.containers.stream(lambda stub: stub.Export, lambda: found, timeout=FILES_TIMEOUT), target)


def prune(
    context: typer.Context,
    *,
    force: NoConfirmation = False,
    node: OnNode = "",
) -> None:
    """Remove all stopped containers."""
    if (
        not force
        and sys.stdin.isatty()
        and not typer.confirm("This removes all stopped containers. Continue?", err=True)
    ):
        raise typer.Exit(1)
    host = ContainerHost(session(context), node)
    request = containers.ListContainersRequest(sizes=True)
    found = host.containers.call(lambda stub: stub.List, request, timeout=CALL_TIMEOUT).containers
    idle = {each.id: each for each in found if not is_up(each)}

    def remove(identity: str) -> None:
        removal = containers.RemoveContainerRequest(reference=identity, frees_space=True)
        host.containers.call(lambda stub: stub.Remove, removal, timeout=CALL_TIMEOUT)
        output.line(identity)

    for_each(idle, remove)
    output.line(f"Total reclaimed space: {words.size(sum(each.rewritten_bytes for each in idle.values()))}")
