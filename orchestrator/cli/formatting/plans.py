"""Prints the plan of a risky command, and asks whether to carry it out."""

import sys

import typer
from swarm.basics.errors import FailedPrecondition

from orchestrator.cli.formatting import output
from orchestrator.cli.formatting.findings import text_width
from orchestrator.wording.words import wrapped


def show(text: str, head: str = "") -> None:
    for number, line in enumerate(wrapped(text, text_width() - len(head))):
        output.line((" " * len(head) if number else head) + line)


def is_confirmed(*, dry_run: bool, yes: bool) -> bool:
    """Whether to carry out the plan that was shown; asks the user unless `yes`.

    False for a dry run. Raises FailedPrecondition, typer.Abort."""
    if dry_run:
        output.line("Dry run: nothing was changed.")
        return False
    sys.stdout.flush()  # the plan comes first, also in a pipe
    if not yes and not sys.stdin.isatty():
        raise FailedPrecondition("there is no terminal to ask on; add --yes to accept this plan")
    return yes or typer.confirm("Continue?", abort=True, err=True)
