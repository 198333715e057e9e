"""Keeps what explains a failure, because the lab is removed afterwards."""

import contextlib
import subprocess
from collections.abc import Iterable
from pathlib import Path

from tests.soak.plan import SHOP, SMALL_STACKS
from tests.support import daemon_logs
from tests.support.lab import LOGS, TestLab

COMMANDS = (
    "status",
    "node ls",
    "service ls",
    "volume ls",
    f"source show {SHOP}",
    f"source logs {SHOP}",
    *(f"service logs --all --timestamps --tail=60 {SHOP}_{name}" for name in ("web", "db", "postgres")),
    *(
        f"stack {words} {stack}"
        for stack in (SHOP, *SMALL_STACKS)
        for words in ("ps --no-trunc", "history --format full")
    ),
)


def keep(lab: TestLab, directory: Path, steps: Iterable[str]) -> None:
    """Writes the round's steps and the swarm's state. The logs have all rounds, so they replace those beside `directory`."""
    directory.mkdir(parents=True, exist_ok=True)
    (directory / "steps.txt").write_text("\n".join(steps) + "\n")
    for name, text in daemon_logs.files(lab.layout.state_directory, LOGS).items():
        (directory.parent / name.replace("/logs/", "-")).write_text(text)
    with (directory / "swarm.txt").open("w") as file, contextlib.suppress(subprocess.TimeoutExpired):
        for command in COMMANDS:
            done = lab.run(*command.split())
            print(f"$ swarmctl {command}\n{done.stdout}{done.stderr}", file=file)
