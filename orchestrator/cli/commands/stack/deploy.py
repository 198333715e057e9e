"""`swarmctl stack deploy`: its flags, and the order of its steps."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.errors import AlreadyExists, DeadlineExceeded, FailedPrecondition, InvalidArgument, SwarmError
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands.stack.execution import execute
from orchestrator.cli.commands.stack.files import FileFlags, ProjectName, read_stack
from orchestrator.cli.commands.stack.images import build_images, check_images, check_pinning, note_build
from orchestrator.cli.commands.stack.present import check_with_managers, read_present
from orchestrator.cli.commands.stack.removal import begin_removal, finish_removal
from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.routes import note_routes
from orchestrator.cli.invocation import for_each, retry_conflicts, session
from orchestrator.cli.lazy import takes
from orchestrator.cli.progress import wait as progress
from orchestrator.cli.progress.flags import WaitFlags, show_warnings, wait_seconds
from orchestrator.cli.user_credentials import service_login
from orchestrator.stacks.plan import plan


@dataclass
class DeployFlags(FileFlags, WaitFlags):
    prune: Annotated[
        bool, typer.Option("--prune", help="Remove objects that the files no longer name, except volumes")
    ] = False
    no_build: Annotated[bool, typer.Option("--no-build", help="Use images that were built before")] = False
    resolve_image: Annotated[
        str,
        typer.Option(
            "--resolve-image",
            metavar="always|changed|never",
            help="When to resolve tags in the registry: always, if the image name changed, or never",
        ),
    ] = "always"
    with_registry_auth: Annotated[
        bool,
        typer.Option("--with-registry-auth", help="Nodes pull the images with your registry credentials"),
    ] = False

    def __post_init__(self) -> None:
        if self.resolve_image not in ("always", "changed", "never"):
            raise typer.BadParameter(
                f"{self.resolve_image!r} is not always, changed or never", param_hint="'--resolve-image'"
            )


@takes(DeployFlags)
def deploy(context: typer.Context, name: ProjectName = "", *, options: DeployFlags) -> None:
    """Create a stack, or change what differs from its Compose files.

    A service starts when those that it depends on run and are healthy.
    """
    seconds, stack = wait_seconds(options), read_stack(context, options, name, builds=not options.no_build)
    if not (stack.services or stack.networks or stack.secrets or stack.configs):
        raise InvalidArgument(
            "the files name nothing to deploy; if their services have profiles, choose one with --profile"
        )
    made = session(context)
    managers = made.control()
    present = read_present(managers)
    first = plan(stack, present, prune=options.prune)
    _refuse(first.refusals, "Nothing was deployed.")
    if checked := check_with_managers(managers, stack, first):
        _refuse([FailedPrecondition(problem) for problem in checked.problems], "Nothing was deployed.")
    show_warnings(first.warnings)
    built = build_images(made, stack, quiet=options.quiet) if stack.builds and not options.no_build else {}
    resolving = {spec.name: note_build(spec, built, options.resolve_image) for spec in stack.services}
    images = {spec.name: spec.task.container.image for spec in stack.services if options.with_registry_auth}
    logins = {name: service_login(managers, image) for name, image in images.items()}
    refused = check_images(managers, stack, resolving, present, no_build=options.no_build)
    check_pinning(managers, stack, resolving, present, logins, refused=refused)

    def attempt() -> dict[str, types.Service]:
        # Builds and registries take minutes, and others may deploy meanwhile. So plan again, and after each conflict.
        current = plan(stack, read_present(managers), prune=options.prune)
        _refuse(current.refusals)
        return execute(managers, current.steps, resolving, logins)

    running = retry_conflicts(attempt, AlreadyExists)
    for note in first.notes:
        output.note(note)
    for spec in () if options.quiet else stack.services:
        note_routes(spec, present.by_name("service").get(spec.name, types.Service()).spec)
    deadline = None if seconds is None else time.monotonic() + seconds

    def wait(one: str) -> None:
        left = None if deadline is None else math.ceil(deadline - time.monotonic())
        if left is not None and left <= 0:
            raise DeadlineExceeded(
                f"timed out before waiting for service {one}; its deployment continues in the background"
            )
        progress.wait(managers, running[one], quiet=options.quiet, timeout=left)

    if not options.detach:
        for_each(running, wait)
    if options.prune:
        finish_removal(managers, stack, begin_removal(managers, stack))


def _refuse(refusals: Sequence[SwarmError], *closing: str) -> None:
    """Raises the refusals as one error, with the exit code of the first."""
    if refusals:
        raise type(refusals[0])("\n".join([*map(str, refusals), *closing]))
