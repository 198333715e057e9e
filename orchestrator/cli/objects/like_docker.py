"""Lets commands inspect objects with Docker's fields."""

from collections.abc import Iterable
from typing import Any

import typer

from orchestrator.cli.objects.inspector import Inspector


def inspect_like_docker(context: typer.Context, kind: str, references: Iterable[str], form: str, **how: Any) -> None:
    """Prints the objects with Docker's fields. `how` is for the `Inspector`."""
    Inspector(context, form, **how).show(kind, references)
