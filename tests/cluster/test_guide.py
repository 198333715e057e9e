"""Runs the commands of the guides from a first service to the recovery of a volume."""

import os
import subprocess
import sys
from pathlib import Path

from tests.support.lab import MONITOR, SWARMCTL, TestLab
from tests.support.manual import block_of, text_of
from tests.support.waiting import eventually

STACK = "docs/guides/stacks.md#deploy-a-stack"
LOST_VOLUME = "docs/guides/backups.md#restore-a-lost-volume-from-a-file"
PARTS = (
    "docs/guides/services.md#run-a-service",
    STACK,
    "docs/guides/stacks.md#daily-work",
    "docs/guides/observing.md#everyday-commands",
    "docs/guides/backups.md#back-up-to-a-file",
    LOST_VOLUME,
)
IMAGES = ("nginx", "nginx:1.27", "redis")  # names that the guide uses for what is the lab's own image here
ENDLESS = ("swarmctl watch", "swarmctl dashboard", "--follow")


def commands_of(part: str) -> list[str]:
    """The `swarmctl` commands of a section that exit by themselves."""
    blocks = text_of(part).split("```")[1::2]
    lines = [line.partition("  #")[0].strip() for block in blocks for line in block.splitlines()]
    return [line for line in lines if line.startswith("swarmctl ") and not any(word in line for word in ENDLESS)]


def lose_volume(lab: TestLab) -> None:
    lab.swarmctl("volume", "move", "shop_data", "w1")
    eventually(lambda: [task.node for task in lab.running("shop_cache")] == ["w1"])
    lab.kill("w1")
    eventually(lambda: not lab.running("shop_cache"))


def test_the_guide_can_be_followed(lab: TestLab, tmp_path: Path) -> None:
    for image in IMAGES:
        lab.swarmctl("image", "tag", "web", image)
        lab.swarmctl("image", "push", "--quiet", image)
    (tmp_path / "compose.yaml").write_text(block_of(STACK))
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
            if part == LOST_VOLUME:
                lose_volume(lab)
                commands = [command.replace("restore", "restore --force") for command in commands]
            for command in commands:
                line = command.replace("/root/", f"{tmp_path}/").replace(
                    "service create", f"service create {' '.join(MONITOR)}"
                )
                if command == "swarmctl stack deploy shop":  # the rollback needs a second release
                    (tmp_path / "compose.yaml").write_text(block_of(STACK).replace("replicas: 3", "replicas: 2"))
                if command == "swarmctl status":  # a busy manager is a problem for a moment
                    eventually(lambda line=line: run(line))  # type: ignore[misc]
                else:
                    run(line)
        assert [task.node for task in lab.wait_running("shop_cache", 1)] == ["w2"]
        lab.start("w1")
    finally:
        lab.swarmctl("stack", "rm", "shop")


def test_a_program_uses_the_grpc_api(lab: TestLab, tmp_path: Path) -> None:
    command = [sys.executable, "-c", block_of("docs/reference/scripts.md#call-the-grpc-api")]
    printed = subprocess.check_output(command, env=lab.outside(tmp_path / "program", "m2"), text=True, timeout=120)
    assert printed == "OUTCOME_CONVERGED\n" and len(lab.running("hello")) == 3
