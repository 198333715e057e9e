"""Runs the commands of the tour that the README leads to, and compares their output with the page."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
from pathlib import Path

import pytest

from tests.support.lab import SWARMCTL, TestLab
from tests.support.waiting import eventually

PAGE = Path(__file__).resolve().parents[2] / "docs/guides/lab.md"


def tour() -> list[tuple[str, list[str]]]:
    """The steps of the tour: (command, the output lines that the page shows)."""
    block = next(part for part in PAGE.read_text().split("```") if "$ swarmctl node ls" in part)
    steps: list[tuple[str, list[str]]] = []
    for line in block.strip().splitlines():
        if line.startswith("$ "):
            steps.append((line[2:], []))
        elif line.strip():
            steps[-1][1].append(line)
    return steps


@pytest.mark.essential
def test_every_step_of_the_tour_works_and_prints_what_the_readme_shows(lab: TestLab) -> None:
    steps = tour()
    assert len(steps) >= 8
    for command, shown in steps:
        words = shlex.split(
            re.sub(r"198\.18\.\d+\.", lab.layout.subnet.network_address.exploded.removesuffix("0"), command)
        )
        if words[0] == "curl":
            answer = eventually(lambda words=words: lab.fetch(words[-1]))
            labels = ("container", "client", "version")
            assert [word for word in answer.split() if word in labels] == [w for w in shown[0].split() if w in labels]
            continue
        environment = {**os.environ, "SWARM_LAB": lab.name, "COLUMNS": "250"}
        done = subprocess.run(
            [str(SWARMCTL), *words[1:]], capture_output=True, text=True, timeout=120, env=environment, check=False
        )
        assert done.returncode == 0, f"{command}: {done.stderr}"
        if shown and shown[0].isupper():
            assert done.stdout.split("\n")[0].split() == shown[0].split(), command
        else:
            assert bool(done.stdout.strip()) == bool(shown), command
