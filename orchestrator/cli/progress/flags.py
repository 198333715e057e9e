"""The common flags of commands that change a service, and the managers' warnings."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Annotated

import typer
from swarm.basics.clock import seconds_of
lazy from swarm.specs.syntax.quantities import duration

from orchestrator.cli.formatting import output

CHECK_TIMEOUT = 30.0  # seconds for the managers to ask a registry whether it accepts credentials
Text = str | None

AcceptsEmpty = Annotated[bool, typer.Option("--yes", "-y", help="Accept that a path with data gets an empty volume")]


@dataclass
class WaitFlags:
    """Whether and how long the command waits for the service."""

    detach: Annotated[bool, typer.Option("--detach", "-d", help="Return immediately instead of waiting")] = False
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Wait without showing progress")] = False
    wait_timeout: Annotated[
        Text,
        typer.Option("--wait-timeout", metavar="DURATION", help="Give up waiting after this time (exit code 7)"),
    ] = None


@dataclass
class ChangeFlags(WaitFlags):
    """The common flags of `service create` and `service update`, except the settings."""

    no_resolve_image: Annotated[
        bool,
        typer.Option("--no-resolve-image", help="Do not resolve the tag to a digest; each node uses its own image"),
    ] = False
    with_registry_auth: Annotated[
        bool, typer.Option("--with-registry-auth", help="Send your registry credentials to the nodes")
    ] = False


def wait_seconds(flags: WaitFlags) -> float | None:
    """The seconds of --wait-timeout. None means no limit."""
    if flags.wait_timeout is None:
        return None
    return seconds_of(duration(flags.wait_timeout, "--wait-timeout"))


def show_warnings(warnings: Iterable[str]) -> None:
    """Prints the warnings about a change."""
    for warning in warnings:
        output.alert("Warning", warning)
