"""Which running daemons stop an installation. The answers are those of the released programs."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from swarm.rules.feature_levels import OLDEST

from orchestrator.servers.installation.running import obstacle
from orchestrator.servers.package.building import scripts
from orchestrator.servers.package.target import Package, PackageTarget

MANAGER, WORKER = {"state": "active", "role": "manager"}, {"state": "active", "role": "worker"}


def installed(directory: Path, level: int, daemon: dict[str, Any] | None, swarm: int | None = None) -> Path:
    """A `swarmctl`. `swarm` is None if no manager answers. Releases before level 7 report no levels, which is 0 here."""

    def with_level(level: int) -> dict[str, Any]:
        return {"version": "1", "feature_level": level} if level else {"version": "1"}

    answers = {
        "version": {"client": with_level(level), "server": None if swarm is None else with_level(swarm)},
        "info": {"swarm": None if swarm is None else {"version": "1"}, "nodes": [daemon] if daemon else []},
    }
    path = directory / "swarmctl"
    cases = "".join(f"{name}) echo '{json.dumps(answer)}';; " for name, answer in answers.items())
    path.write_text(f"#!/bin/sh\ncase $3 in {cases}esac\n")
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(
    ("level", "daemon", "swarm", "reason"),
    [
        (9, MANAGER, 9, "the swarm is at feature level 9"),
        (OLDEST, MANAGER, OLDEST - 1, f"the swarm is at feature level {OLDEST - 1}"),  # its upgrade is not finished
        (0, MANAGER, 0, "a running manager"),
        (0, None, 0, "a running manager"),  # it outlives swarmd
        (9, MANAGER, None, "a running manager"),  # it is locked
        (9, {**WORKER, "has_session": True, "message": "its disk fills"}, None, "a running worker"),
        (0, WORKER, None, "a running worker"),
    ],
)
def test_obstacles(tmp_path: Path, level: int, daemon: dict[str, Any] | None, swarm: int | None, reason: str) -> None:
    assert reason in obstacle(str(installed(tmp_path, level, daemon, swarm)), str(tmp_path), OLDEST)


@pytest.mark.parametrize(
    ("level", "daemon", "swarm"),
    [
        (9, None, None),  # the daemons are stopped
        (9, {"state": "inactive", "role": None}, None),
        (9, {**WORKER, "message": "node w1 runs a version below feature level 10"}, None),
        (OLDEST, MANAGER, OLDEST),
        (OLDEST, MANAGER, 0),  # without a leader
        (OLDEST, {**WORKER, "has_session": True}, None),
    ],
)
def test_no_obstacles(tmp_path: Path, level: int, daemon: dict[str, Any] | None, swarm: int | None) -> None:
    assert obstacle(str(installed(tmp_path, level, daemon, swarm)), str(tmp_path), OLDEST) == ""


def test_a_broken_installation_can_be_replaced(tmp_path: Path) -> None:
    assert obstacle(str(tmp_path / "missing"), str(tmp_path), OLDEST) == ""


@pytest.mark.parametrize(
    ("action", "swarm", "code"), [("upgrade", 9, 1), ("upgrade", OLDEST, 0), ("abort-upgrade", 9, 0)]
)
@pytest.mark.parametrize("python", ["installed", "system"])
def test_the_package_refuses_before_it_is_unpacked(
    tmp_path: Path, action: str, swarm: int, code: int, python: str
) -> None:
    if python == "installed":
        (tmp_path / "python").symlink_to(sys.executable)
    script = scripts(Package("1+py311.0", PackageTarget("amd64")))["preinst"].decode()
    for path, here in {
        "/usr/lib/swarmctl/current/bin/swarmctl": installed(tmp_path, OLDEST, MANAGER, swarm),
        "/usr/bin/python3": sys.executable if python == "system" else tmp_path / "missing",
        "/run/swarmctl-": f"{tmp_path}/swarmctl-",
    }.items():
        script = script.replace(path, str(here))
    done = subprocess.run(["sh", "-c", script, "preinst", action], capture_output=True, text=True, check=False)
    refusal = "Error: nothing was changed, because the swarm is at feature level 9. This version works only"
    assert (done.returncode, done.stderr.startswith(refusal)) == (code, bool(code)), done.stderr
