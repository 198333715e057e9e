"""Findings as text, for `status` and `doctor`."""

import re
import shutil
import textwrap
import time
from collections.abc import Iterator

from swarm.v1 import overview_pb2 as overview

from orchestrator.cli.formatting import output
from orchestrator.wording.findings import EFFECT_MARK
from orchestrator.wording.words import about, wrapped

EXIT_PROBLEMS = 1


_WIDTH = 100  # columns for text that does not go to a terminal


def text_width() -> int:
    return shutil.get_terminal_size().columns if output.is_terminal() else _WIDTH


def effect_lines(effect: overview.Finding, columns: int) -> Iterator[str]:
    """The lines of a finding that stands below its cause."""
    return (f"  {line}" for line in finding_lines(effect, columns - 2, mark=EFFECT_MARK))


def finding_lines(finding: overview.Finding, columns: int, *, mark: str = "") -> Iterator[str]:
    mark = mark or ("-" if finding.note else "!")
    for_long = f"(for {about(max(0.0, time.time() - finding.since.ToSeconds()))})" if finding.HasField("since") else ""
    text = " ".join(filter(None, (finding.name and f"{finding.type} {finding.name}", finding.problem, for_long)))
    yield from textwrap.wrap(text, columns, initial_indent=f"{mark} ", subsequent_indent="  ", break_on_hyphens=False)
    if finding.advice:
        # Each alternative starts a line.
        ways = re.split(r"(?<=, or:) |(?<=:) (?=swarmctl volume promote .*, or: )", finding.advice)
        advice = [line for way in ways for line in wrapped(way, columns - 5)]
        yield from (f"  {'→ ' if number == 0 else '  '}{line}" for number, line in enumerate(advice))
