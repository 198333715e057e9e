"""Runs the commands of docs/guides/operating.md that need no other host than those of a lab, in the order of the guide."""

from __future__ import annotations

import os
import re
import subprocess
from pathlib import Path

from tests.support.lab import MONITOR, SWARMCTL, TestLab
from tests.support.waiting import eventually

GUIDE = (Path(__file__).resolve().parents[2] / "docs/guides/operating.md").read_text()
IMAGES = ("nginx", "nginx:1.27", "redis")  # names that the guide uses for what is the lab's own image here
ENDLESS = ("swarmctl watch", "swarmctl dashboard", "--follow")


def commands_of(part: str) -> list[str]:
    """The `swarmctl` commands after a heading or after a sentence in bold type, up to the next one."""
    parts = re.split(r"^(?:## |\*\*)", GUIDE, flags=re.MULTILINE)
    blocks = next(text for text in parts if text.startswith(part)).split("```")[1::2]
    lines = [line.partition("  #")[0].strip() for block in blocks for line in block.splitlines()]
    return [line for line in lines if line.startswith("swarmctl ") and not any(word in line for word in ENDLESS)]


def test_the_guide_can_be_followed(lab: TestLab, tmp_path: Path) -> None:
    for image in IMAGES:
        lab.swarmctl("image", "tag", "web", image)
        lab.swarmctl("image", "push", "--quiet", image)
    (tmp_path / "compose.yaml").write_text(GUIDE.partition("```yaml\n")[2].partition("```")[0])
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
        for part in ("Deploy", "Observe", "The state of the swarm", "Volumes", "A volume was lost"):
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
