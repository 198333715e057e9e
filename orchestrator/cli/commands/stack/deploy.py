"""`swarmctl stack deploy`: its flags, and the order of its steps."""

from __future__ import annotations

import math
import os
import time
from dataclasses import dataclass
from typing import Annotated, Any

import typer
from swarm.errors import AlreadyExists, DeadlineExceeded, InvalidArgument

from orchestrator.cli.commands.stack.changes import put_all
from orchestrator.cli.commands.stack.checks import check_accepted, examined, tell_bound, warn_of_shared_names
from orchestrator.cli.commands.stack.images import build_images, check_images, note_build
from orchestrator.cli.commands.stack.listing import (
    LOCAL_FILES,
    FileFlags,
    StackName,
    read_project,
    tell,
)
from orchestrator.cli.commands.stack.removal import begin_removal, remove_rest
from orchestrator.cli.invocation import for_each, retry_conflicts, session
from orchestrator.cli.lazy import takes
from orchestrator.cli.progress import wait as progress
from orchestrator.cli.progress.flags import WaitFlags, wait_seconds
from orchestrator.cli.user_credentials import service_login
from orchestrator.stacks.compose.converting import converted
from orchestrator.stacks.compose.nodes import Problems


@dataclass
class DeployFlags(FileFlags, WaitFlags):
    """The flags of `deploy`."""

    prune: Annotated[
        bool, typer.Option("--prune", help="Remove what the stack has and the files do not name; never volumes")
    ] = False
    no_build: Annotated[bool, typer.Option("--no-build", help="Use images that were built before")] = False
    resolve_image: Annotated[
        str,
        typer.Option(
            "--resolve-image",
            metavar="always|changed|never",
            help="When to ask the registry what a tag means: always, if the text changed, or never",
        ),
    ] = "always"
    with_registry_auth: Annotated[
        bool,
        typer.Option("--with-registry-auth", help="Nodes pull the images with your own logins for their registries"),
    ] = False

    def __post_init__(self) -> None:
        if self.resolve_image not in ("always", "changed", "never"):
            raise typer.BadParameter(
                f"{self.resolve_image!r} is not always, changed or never", param_hint="'--resolve-image'"
            )


@takes(DeployFlags)
def deploy(context: typer.Context, name: StackName, *, options: DeployFlags) -> None:
    """Create a stack, or change what differs from its Compose files.

    A service starts when those that it depends on run and are healthy.
    """
    seconds, problems = wait_seconds(options), Problems()
    try:
        stack = converted(read_project(options, problems, name), os.environ, LOCAL_FILES, problems)
    finally:
        tell(problems)
    if not (stack.services or stack.networks or stack.secrets or stack.configs):
        raise InvalidArgument(
            "the files name nothing to deploy; if their services have profiles, choose one with --profile"
        )
    made = session(context)
    managers = made.control()
    found = examined(managers, stack, prune=options.prune)
    check_accepted(managers, stack, found)
    warn_of_shared_names(managers, stack, found.others)
    built = build_images(made, stack.builds, quiet=options.quiet) if stack.builds and not options.no_build else {}
    resolving = {spec.name: note_build(spec, built, options.resolve_image) for spec in stack.services}
    images = {spec.name: spec.task.container.image for spec in stack.services if options.with_registry_auth}
    logins = {name: service_login(managers, image) for name, image in images.items()}
    check_images(managers, stack, resolving, found.services)
    # Builds and registries take minutes, and others may deploy meanwhile. So look again, each time that somebody was quicker.
    running = retry_conflicts(lambda: put_all(managers, stack, resolving, logins, prune=options.prune), AlreadyExists)
    tell_bound(managers, stack, {service.spec.name for service in found.services})
    deadline = None if seconds is None else time.monotonic() + seconds

    def wait(one: str) -> None:
        left = None if deadline is None else math.ceil(deadline - time.monotonic())
        if left is not None and left <= 0:
            raise DeadlineExceeded(
                f"the time is up, and service {one} was not waited for; it goes on in the background"
            )
        progress.wait(managers, running[one], quiet=options.quiet, timeout=left)

    if not options.detach:
        for_each(running, wait)
    if options.prune:
        kept: list[Any] = [*stack.services, *stack.networks, *stack.secrets, *stack.configs]
        names = {spec.name for spec in kept}
        remove_rest(managers, name, names, begin_removal(managers, name, names))
