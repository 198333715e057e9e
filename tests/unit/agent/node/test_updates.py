"""When `swarmd` restarts to load updated libraries, and the kernel's limits that it raises or reports."""

import asyncio
import random
from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from swarm.basics.errors import DeadlineExceeded
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.v1.dispatcher_pb2 import SessionSettings

from agent.host import kernel_limits, processes
from agent.host.kernel_files import KernelFiles
from agent.node import updates
from agent.node.host_problems import kernel_table_problems
from tests.support.agents.nodes import Node
from tests.support.waiting import TIMEOUT, until


@pytest.mark.parametrize("obstacle", ["", "no update", "no swarm", "slow start", "build", "no manager"])
async def test_it_restarts_only_if_that_harms_nothing(
    obstacle: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    replaced = Mock(return_value=[] if obstacle == "no update" else ["/lib/libssl.so.3"])
    member = Mock()
    member.announce_restart = AsyncMock(return_value=obstacle != "no manager")
    monkeypatch.setattr(processes, "replaced_files", replaced)
    monkeypatch.setattr(
        updates, "run", AsyncMock(side_effect=DeadlineExceeded("") if obstacle == "slow start" else None)
    )
    monkeypatch.setattr(updates, "PERIOD", 0.001)
    if obstacle == "build":
        (tmp_path / "step").touch()
    restart = Mock()
    found = None if obstacle == "no swarm" else member
    loop = asyncio.create_task(updates.restart_after_updates(lambda: found, [tmp_path], restart, random.Random(1)))
    await until(lambda: replaced.call_count > 2)
    await cancel_and_wait(loop)
    assert restart.called == (not obstacle)


async def test_a_restart_that_no_manager_confirms_is_withdrawn(tmp_path: Path) -> None:
    node = Node(tmp_path)
    member, _ = await node.running()
    assert not await member.announce_restart(0) and not member.described().restarting
    announcing = asyncio.create_task(member.announce_restart(TIMEOUT))
    await until(lambda: member.described().restarting)
    await member.settings(SessionSettings(node={"description": {"restarting": True}}))
    assert await announcing and member.described().restarting
    await node.close()


def kernel(proc: Path, **values: int) -> dict[str, Path]:
    places = {"nf": "net/netfilter", "gc": "net/ipv4/neigh/default"}
    files = {name: proc / "sys" / places[name[:2]] / name for name in values}
    for name, path in files.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"{values[name]}\n")
    return files


def test_limits_rise_with_the_memory_and_never_fall(tmp_path: Path) -> None:
    files = kernel(tmp_path, nf_conntrack_max=7680, nf_conntrack_buckets=7680, gc_thresh2=512, gc_thresh3=100_000)
    kernel_limits.raise_limits(1 << 30, tmp_path)
    assert [int(path.read_text()) for path in files.values()] == [131_072, 32_768, 4096, 100_000]


@pytest.mark.parametrize(
    ("count", "known", "is_reported"), [(790, (), False), (800, (), True), (700, ["many-connections"], True)]
)
def test_a_table_is_reported_before_it_is_full(tmp_path: Path, count: int, known: list[str], is_reported: bool) -> None:
    kernel(tmp_path, nf_conntrack_max=1000, nf_conntrack_count=count)
    found = list(kernel_table_problems(kernel_limits.tables(KernelFiles(tmp_path)), known))
    assert ["sysctl net.netfilter.nf_conntrack_max=2000" in each.advice for each in found] == [True] * is_reported


def test_the_fullest_table_of_a_container_is_reported_with_its_name(tmp_path: Path) -> None:
    kernel(tmp_path, nf_conntrack_max=1000, nf_conntrack_count=10)
    (found,) = kernel_table_problems(
        kernel_limits.tables(KernelFiles(tmp_path), {"task a": 810, "task b": 900, "task c": 5})
    )
    assert found.problem.startswith("has 900 tracked connections in task b, ")


def test_the_threads_of_this_host_can_be_read() -> None:
    threads = next(table for table in kernel_limits.tables(KernelFiles()) if table.name == "threads")
    assert 0 < threads.used < threads.limit
