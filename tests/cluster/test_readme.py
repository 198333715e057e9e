"""Runs the commands of the tour that the README leads to, and compares their output with the page. Also runs its exercises."""

from __future__ import annotations

import os
import re
import shlex
import socket
import subprocess
from pathlib import Path

import pytest

from orchestrator.lab.layout import load
from tests.support.lab import HEARTBEAT, SWARMCTL, TestLab, lab_name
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


def with_addresses_of(lab: TestLab, command: str) -> str:
    return command.replace("198.18.0.", lab.layout.subnet.network_address.exploded.removesuffix("0"))


@pytest.mark.essential
def test_every_step_of_the_tour_works_and_prints_what_the_readme_shows(lab: TestLab) -> None:
    steps = tour()
    assert len(steps) >= 5
    for command, shown in steps:
        words = shlex.split(with_addresses_of(lab, command))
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


def test_the_exercises_have_the_effects_that_their_comments_name() -> None:
    lines = re.findall(r"^swarmctl .*", PAGE.read_text(), re.MULTILINE)
    with lab_name() as name:
        environment = {**os.environ, "SWARM_LAB": name, "PATH": f"{SWARMCTL.parent}:{os.environ['PATH']}"}

        def shell(line: str) -> str:
            done = subprocess.run(
                line, shell=True, capture_output=True, text=True, timeout=400, env=environment, check=False
            )
            print(f"$ {line}\n{done.stdout}{done.stderr}")
            assert bool(done.returncode) == ("# fails" in line)
            return done.stdout + done.stderr

        said = shell("swarmctl lab quickstart")
        assert said.count("asked ") == 3 and "./dev" not in said
        lab = TestLab(load(name))
        lab.swarmctl("swarm", "update", "--dispatcher-heartbeat", HEARTBEAT)
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        shell(f"swarmctl lab forward {port}:8080")

        def nodes() -> list[str]:
            return lab.swarmctl("node", "ls", "--format", "{{.Hostname}} {{.Status}} {{.ManagerStatus}}").splitlines()

        def serves() -> bool:
            return all("container" in lab.fetch(f"http://127.0.0.1:{port}/cgi-bin/whoami") for _ in range(12))

        def used() -> set[str]:
            return {task.node for task in lab.wait_running("web", 6)}

        effects = {
            "w3 gets a task": lambda: "w3" in used(),
            "another manager leads": lambda: {"m2 Ready Leader", "m3 Ready Leader"} & set(nodes()),
            "other hosts take its tasks": lambda: "m3" not in used(),
            "fails: no quorum": lambda: "quorum" in said,
            "fails, and rolls back": lambda: "was rolled back" in said and serves(),
            "keeps the old version": lambda: shell("swarmctl status"),
            "m3 is Down": lambda: "m3 Down Unreachable" in nodes(),
            "w3 is a manager": lambda: "w3 Ready Reachable" in nodes(),
        }
        for line in lines:
            said = shell(with_addresses_of(lab, line))
            if comment := line.partition("# ")[2]:
                eventually(effects.pop(comment))
            if re.search("lab start|lab heal|replace", line):  # the swarm recovers
                eventually(lambda: not re.search("Down|Unreachable", str(nodes())) and serves())
            if "lab cut m2" in line:
                eventually(lambda: "no leader" in lab.run("status").stdout)
        assert not effects
        eventually(lambda: shell("swarmctl status"))
