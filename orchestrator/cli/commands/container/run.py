"""`swarmctl run` and `swarmctl create`: standalone containers."""

from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

import typer
from swarm.basics.errors import AlreadyExists, CommandNotExecutable, CommandNotFound, NotFound, SwarmError
from swarm.specs.syntax.setting import Given
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import node_pb2 as node

from orchestrator.cli import completion
from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.flags.setting_context import user_context
from orchestrator.cli.formatting import output
from orchestrator.cli.invocation import DETACH_KEYS, DetachKeys, OnNode, session
from orchestrator.cli.startup.lazy import takes
from orchestrator.docker.run_settings import flags, new_container
lazy from orchestrator.cli.images.transfers import TRANSFER_TIMEOUT, registry_auth, show
lazy from orchestrator.cli.interactive.attach import attach_terminal, check_terminal

CREATE_TIMEOUT = 300.0  # seconds; a new volume gets the image's files
START_TIMEOUT = 120.0
ENGINE_FAILED = 125  # Docker's exit code

Image = Annotated[str, typer.Argument(metavar="IMAGE", help="NAME[:TAG]", autocompletion=completion.names_of("image"))]
Command = Annotated[list[str] | None, typer.Argument(metavar="[COMMAND] [ARG]…", help="Replaces the image's command")]


@dataclass
class CreateFlags:
    """The flags of `create` that are not settings of the container."""

    name: Annotated[str, typer.Option("--name", metavar="NAME", help="Name of the container")] = ""
    node: OnNode = ""
    pull: Annotated[str, typer.Option("--pull", metavar="always|missing|never", help="When to pull the image")] = (
        "missing"
    )
    platform: Annotated[str, typer.Option("--platform", metavar="OS/ARCHITECTURE", help="Platform of the image")] = ""
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Do not show the progress of the pull")] = False
    cidfile: Annotated[
        Path | None, typer.Option("--cidfile", metavar="FILE", help="Write the container's id to this file")
    ] = None

    def __post_init__(self) -> None:
        if self.pull not in ("always", "missing", "never"):
            raise typer.BadParameter(f"{self.pull!r} is not always, missing or never", param_hint="'--pull'")


@dataclass
class RunFlags(CreateFlags):
    """The flags of `run`: those of `create`, and a few more."""

    detach: Annotated[bool, typer.Option("--detach", "-d", help="Run it in the background and print its id")] = False
    detach_keys: DetachKeys = DETACH_KEYS
    sig_proxy: Annotated[bool, typer.Option("--sig-proxy", help="Forward Ctrl-C and other signals")] = True


@takes(RunFlags, flags())
def run(context: typer.Context, image: Image, command: Command = None, *, options: RunFlags, given: Given) -> None:
    """Run a command in a new container on this host, or on any node.

    Flags come before IMAGE; what follows it belongs to the container.
    """
    try:
        raise typer.Exit(_run(context, image, command or [], options, given))
    except SwarmError as error:
        output.note(f"Error: {error}")
        raise typer.Exit(exit_code(error)) from error


def exit_code(error: SwarmError) -> int:
    """Docker's code for a container that did not start."""
    return error.shell_code if isinstance(error, CommandNotFound | CommandNotExecutable) else ENGINE_FAILED


def _run(context: typer.Context, image: str, command: list[str], options: RunFlags, given: Given) -> int:
    host = ContainerHost(session(context), options.node)
    spec = new_container(image, command, given, user_context())
    # A terminal's input stays open for clients that attach later. Otherwise the command gets end of file.
    spec.stdin_once = spec.stdin and not options.detach and not spec.task.container.tty
    if not options.detach:
        check_terminal(spec, stdin=spec.stdin)
    container_id = _create(host, spec, options)
    if options.detach:
        host.containers.call(
            lambda stub: stub.Start, containers.ContainerRequest(reference=container_id), timeout=START_TIMEOUT
        )
        output.line(container_id)
        return 0
    return attach_terminal(
        host,
        containers.LocalContainer(id=container_id, spec=spec),
        start=True,
        keys=options.detach_keys,
        forward_signals=options.sig_proxy,
    )


@takes(CreateFlags, flags())
def create(
    context: typer.Context, image: Image, command: Command = None, *, options: CreateFlags, given: Given
) -> None:
    """Create a container without starting it.

    Flags come before IMAGE; what follows it belongs to the container.
    """
    spec = new_container(image, command or [], given, user_context())
    spec.stdin_once = spec.stdin and not spec.task.container.tty
    output.line(_create(ContainerHost(session(context), options.node), spec, options))


def _create(host: ContainerHost, spec: containers.LocalContainerSpec, options: CreateFlags) -> str:
    """Returns the new container's id. Pulls the image if the host does not have it."""
    if options.cidfile is not None and options.cidfile.exists():
        raise AlreadyExists(f"{options.cidfile} exists already; remove it, or give another --cidfile")
    image = spec.task.container.image
    request = containers.CreateContainerRequest(name=options.name, spec=spec, platform=options.platform)
    if options.pull == "always":
        _pull(host, image, quiet=options.quiet)
    try:
        response = host.containers.call(lambda stub: stub.Create, request, timeout=CREATE_TIMEOUT)
    except NotFound:
        if options.pull == "never":
            raise
        if not _has_image(host, image):
            output.waiting(f"Image {image} is not on this node yet")
            _pull(host, image, quiet=options.quiet)
        # If the image is here, another pull may just have brought it. If something else is missing, this fails again.
        response = host.containers.call(lambda stub: stub.Create, request, timeout=CREATE_TIMEOUT)
    for warning in response.warnings:
        output.note(f"Warning: {warning}")
    if options.cidfile is not None:
        options.cidfile.write_text(response.id)
    return response.id


def _has_image(host: ContainerHost, image: str) -> bool:
    try:
        host.images.call(lambda stub: stub.Inspect, node.InspectImageRequest(reference=image))
    except NotFound:
        return False
    return True


def _pull(host: ContainerHost, image: str, *, quiet: bool) -> None:
    """Uses the user's credentials for the registry."""
    request = node.ImageRequest(reference=image, registry_auth=registry_auth(host.session, image, None))
    responses = host.images.stream(lambda stub: stub.Pull, lambda: request, timeout=TRANSFER_TIMEOUT)
    show((response for response in responses if not response.line.startswith("sha256:")), quiet)
