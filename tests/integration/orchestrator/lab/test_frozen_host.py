"""A host loses its power while a container is frozen, as for a copy of its volume."""

import asyncio
import os
from pathlib import Path

import pytest

from orchestrator.lab import hosts, wiring
from orchestrator.lab.layout import LabHost
from tests.support.waiting import eventually

FREEZER = Path("/sys/fs/cgroup/freezer")


@pytest.mark.skipif(not os.access(FREEZER, os.W_OK), reason="needs root and control groups of version 1")
async def test_frozen_processes_are_killed_too() -> None:
    host = LabHost(f"f{os.getpid()}", "w1", "worker", "")
    group = FREEZER / host.cgroup.lstrip("/") / "container"
    group.mkdir(parents=True)
    process = await asyncio.create_subprocess_exec("sleep", "60")
    try:
        (group / "cgroup.procs").write_text(str(process.pid))
        (group / "freezer.state").write_text("FROZEN")
        eventually(lambda: (group / "freezer.state").read_text() == "FROZEN\n")
        await hosts.power_off(host)
        assert not group.exists()
    finally:
        if group.exists():
            (group / "freezer.state").write_text("THAWED")
            hosts.kill([process.pid])
        await process.wait()
        wiring.remove_cgroups(host.cgroup)
