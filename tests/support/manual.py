"""Reads the manual, so that tests run what it says."""

import re
from functools import cache
from typing import Any

import typer

from orchestrator.cli.main import root_command
from tests import ROOT

BLOCK = re.compile(r"^ *```.*?\n(.*?)^ *```", re.MULTILINE | re.DOTALL)
COMMENT = re.compile(r"(^|\s)#.*")
PRINTED_ADVICE = re.compile(r"^( *)→.*(\n\1  .*)*", re.MULTILINE)  # output of `status`, whose commands other tests run


def text_of(part: str) -> str:
    """The section that a link leads to."""
    page, _, anchor = part.partition("#")
    sections = (ROOT / page).read_text().split("\n## ")
    return next(
        text for text in sections if re.sub(r"[^\w\s-]", "", text.lower()).replace(" ", "-").startswith(f"{anchor}\n")
    )


def block_of(part: str) -> str:
    """The first code block of that section."""
    return text_of(part).split("```")[1].partition("\n")[2]


@cache
def command_at(*path: str) -> Any:
    """The command or group that these words name."""
    if not path:
        return root_command()
    group = command_at(*path[:-1])
    return group.resolve_command(typer.Context(group), [path[-1]])[1]
