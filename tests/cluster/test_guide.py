"""Runs the commands of the guides from a first service to the recovery of a volume."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from tests import ROOT
from tests.support.lab import MONITOR, SWARMCTL, TestLab
from tests.support.waiting import eventually

STACK = "docs/guides/stacks.md#deploy-a-stack"
PARTS = (
    "docs/guides/services.md#run-a-service",
    STACK,
    "docs/guides/observing.md#everyday-commands",
    "docs/guides/backups.md#back-up-to-a-file",
    "docs/guides/recovery.md#a-volume-was-lost",
)
IMAGES = ("nginx", "nginx:1.27", "redis")  # names that the guide uses for what is the lab's own image here
ENDLESS = ("swarmctl watch", "swarmctl dashboard", "--follow")


def text_of(part: str) -> str:
    """The section that a link leads to."""
    page, _, anchor = part.partition("#")
    sections = (ROOT / page).read_text().split("\n## ")
    return next(text for text in sections if text.lower().replace(" ", "-").startswith(f"{anchor}\n"))


def commands_of(part: str) -> list[str]:
    """The `swarmctl` commands of a section that exit by themselves."""
    blocks = text_of(part).split("```")[1::2]
    lines = [line.partition("  #")[0].strip() for block in blocks for line in block.splitlines()]
    return [line for line in lines if line.startswith("swarmctl ") and not any(word in line for word in ENDLESS)]


def test_the_guide_can_be_followed(lab: TestLab, tmp_path: Path) -> None:
    for image in IMAGES:
        lab.swarmctl("image", "tag", "web", image)
        lab.swarmctl("image", "push", "--quiet", image)
    (tmp_path / "compose.yaml").write_text(text_of(STACK).partition("```yaml\n")[2].partition("```")[0])
    path = f"{SWARMCTL.parent}:{os.environ['PATH']}"
    environment = {**os.environ, "SWARM_LAB": lab.name, "SWARM_NODE": lab.leader(), "PATH": path}

    def run(line: str) -> bool:
        done = subprocess.run(
            line, shell=True, cwd=tmp_path, env=environment, capture_output=True, text=True, timeout=90, check=False
        )
        # Earlier tests kill hosts of this lab, and the swarm remembers that for an hour.
        only_losses = done.stdout.startswith(f"{done.stdout.count('times in the last hour')} problem")
        assert done.returncode == 0 or only_losses, f"{line}: {done.stdout}\n{done.stderr}"
        return True

    try:
        for part in PARTS:
            commands = commands_of(part)
            assert commands, part
            for command in commands:
                line = command.replace("/root/", f"{tmp_path}/").replace(
                    "service create", f"service create {' '.join(MONITOR)}"
                )
                if command == "swarmctl status":  # a busy manager is a problem for a moment
                    eventually(lambda line=line: run(line))  # type: ignore[misc]
                else:
                    run(line)
        assert [task.node for task in lab.running("shop_cache")] == ["w2"]
    finally:
        lab.swarmctl("stack", "rm", "shop")
