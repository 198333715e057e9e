"""The processes of a container, with the real kernel: a freeze waits for all of them, and killed commands leave no zombies."""

import asyncio
import os

import pytest
from swarm.basics.errors import DeadlineExceeded

from agent.runtime import cgroups
from tests.support.labs.runtime_bench import NEEDS_CONMON, Bench, bench

__all__ = ["bench"]

pytestmark = [pytest.mark.cluster, NEEDS_CONMON]


async def test_commands_that_time_out_leave_no_zombies(bench: Bench) -> None:
    await bench.run(bench.settings("c", "sleep", "1000"))  # it reaps nothing
    lines = ("sleep 555 || exit 1", "sleep 555 | sleep 555; sleep 555; true", "sh -c 'sleep 555; true' & wait")
    for line in lines:
        with pytest.raises(DeadlineExceeded):
            await bench.runtime.exec("c", ("sh", "-c", line), timeout=0.7)
    assert b") Z " not in (await bench.runtime.exec("c", ("sh", "-c", "cat /proc/[0-9]*/stat"), timeout=30)).output

    with pytest.raises(DeadlineExceeded):
        await bench.runtime.exec("c", ("sh", "-c", "while true; do sleep 555; done"), timeout=0.7)
    left = await bench.runtime.exec("c", ("sh", "-c", "cat /proc/[0-9]*/cmdline"), timeout=30)
    assert b"555" not in left.output, "a command that never gives up is killed too"


async def test_a_freeze_on_version_2_waits_for_a_process_in_the_kernel() -> None:
    """The freezer of version 1 stands in for a long system call."""
    both, parent = cgroups.hierarchies(), f"/test-freeze-{os.getpid()}"
    if both.version_2_only or both.unified is None:
        pytest.skip("needs both versions of cgroups")
    one, two = (
        cgroups.Hierarchies((("freezer", both.controller("freezer")),)),
        cgroups.Hierarchies(unified=both.unified),
    )
    process = await asyncio.create_subprocess_exec("sleep", "1000")
    try:
        for host in (one, two):
            (group,) = cgroups.group_paths(host, parent, "c")
            group.mkdir(parents=True)
            (group / "cgroup.procs").write_text(str(process.pid))
        assert await cgroups.freeze(one, parent, "c", frozen=True)
        freezing = asyncio.create_task(cgroups.freeze(two, parent, "c", frozen=True))
        await asyncio.wait([freezing], timeout=0.2)
        assert not freezing.done() and not cgroups.is_frozen(two, parent, "c")
        assert await cgroups.freeze(one, parent, "c", frozen=False)
        assert await freezing and cgroups.is_frozen(two, parent, "c")
    finally:
        await cgroups.freeze(one, parent, "c", frozen=False)
        process.kill()
        await process.wait()
        for host in (one, two):
            cgroups.remove(host, parent, "c")
            cgroups.remove_parent(host, parent)
