"""The way from the commands to Docker's fields. It imports their translation only when a command needs it."""

from collections.abc import Iterable
from typing import Any

import typer

from orchestrator.cli.startup.imports import postponed

with postponed("orchestrator.cli.formatting.docker_objects", "orchestrator.cli.formatting.docker_rows"):
    from orchestrator.cli.formatting import docker_objects, docker_rows

__all__ = ["docker_objects", "docker_rows", "inspect_like_docker"]


def inspect_like_docker(context: typer.Context, kind: str, references: Iterable[str], form: str, **how: Any) -> None:
    """Prints the objects with Docker's fields. `how` is for the `Inspector`."""
    from orchestrator.cli.objects.inspector import Inspector

    Inspector(context, form, **how).show(kind, references)
