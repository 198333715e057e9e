"""Reads the manual, so that tests run what it says."""

from __future__ import annotations

import re

from tests import ROOT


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
