"""The reserve of memory, its shortage and its kills. Directories stand for the cgroups, and a file for the kernel's log."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from swarm.rules.memory_reserve import reserve_of
from swarm.v1.types_pb2 import NodeDescription

from agent.node.memory.keeper import MENTIONED_FOR, MemoryKeeper, TaskMemory
from agent.node.memory.kills import KernelLog, TaskKills
from agent.node.memory.rules import MIB, shortage
from agent.runtime.cgroups import Hierarchies
from agent.runtime.host import order_switch
from tests.support.agents.nodes import Node
from tests.support.waiting import until

LIMIT = 1600 * MIB  # of a host with 2 GiB
TASKS = [TaskMemory("t1", "db.1", 300 * MIB), TaskMemory("t2", "web.1", 0)]


class Host:
    def __init__(self, directory: Path, version: int) -> None:
        self.directory, self.version, self.group = directory, version, directory / "swarm"
        self.group.mkdir()
        (directory / "cgroup.controllers").write_text("cpu memory pids")
        (directory / "meminfo").write_text(f"MemTotal: {2 << 20} kB\nMemAvailable: {1 << 20} kB\n")
        (directory / "kmsg").write_text(record("global_oom", "/swarm/t1", "before_the_start"))
        self.limit = self.group / ("memory.max" if version == 2 else "memory.limit_in_bytes")
        self.limit.write_text("max\n" if version == 2 else "9223372036854771712\n")
        self.kernel = KernelLog(directory / "kmsg")
        self.restart()

    def restart(self) -> None:
        groups = Hierarchies((), self.directory) if self.version == 2 else Hierarchies((("memory", self.directory),))
        self.keeper = MemoryKeeper(self.directory, "/swarm", groups, self.kernel, self.directory)

    def use(self, size: int, cached: int = 0) -> None:
        (self.group / ("memory.current" if self.version == 2 else "memory.usage_in_bytes")).write_text(
            str(size + cached)
        )
        (self.group / "memory.stat").write_text(f"{'total_' * (self.version == 1)}active_file {cached}\n")

    def described(self) -> NodeDescription:
        self.keeper.describe(description := NodeDescription())
        return description

    def check(self, now: float = 0, *, is_stalled: bool = False) -> NodeDescription:
        before, has_changed = self.described(), self.keeper.check(TASKS, now, is_stalled=is_stalled)
        assert has_changed == (self.described() != before)
        return self.described()

    def log(self, *records: str) -> None:
        with (self.directory / "kmsg").open("a") as file:
            file.writelines(records)


def record(full: str, group: str, program: str, priority: int = 6) -> str:
    return (
        f"{priority},1,2,-;oom-kill:constraint=CONSTRAINT_MEMCG,nodemask=(null),cpuset=x,mems_allowed=0,{full},"
        f"task_memcg={group},task={program},pid=7,uid=0\n"
    )


@pytest.fixture(params=[1, 2])
def host(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Host]:
    made = Host(tmp_path, request.param)
    yield made
    made.kernel.close()


def test_the_reserve_fits_the_host() -> None:
    assert [reserve_of(size * MIB) // MIB for size in (256, 1024, 2048, 16384)] == [64, 256, 448, 896]


def test_free_memory_that_wavers_at_a_step_is_reported_once() -> None:
    steps = [0]
    for free in (600, 510, 520, 500, 630, 100, 150, 170, 650):
        steps.append(shortage(free * MIB, steps[-1]))
    assert steps[1:] == [0, 1, 1, 1, 1, 3, 3, 2, 0]


def test_the_limit_lasts_as_long_as_the_membership_and_outlasts_a_restart(host: Host) -> None:
    unlimited = host.limit.read_text()
    host.use(1400 * MIB)
    assert host.check() == NodeDescription() and host.limit.read_text() == unlimited
    host.keeper.begin()
    assert host.check() == NodeDescription(memory_reserve_bytes=448 * MIB, memory_shortage=2)
    assert host.limit.read_text() == str(LIMIT)
    assert host.version == 1 or (host.group / "memory.low").read_text() == str(300 * MIB)
    host.restart()
    assert host.described().memory_reserve_bytes == 448 * MIB
    host.keeper.end()
    assert host.check() == NodeDescription() and host.limit.read_text() in ("max", "-1")


def test_the_operators_limit_stays(host: Host) -> None:
    host.limit.write_text(str(400 * MIB))
    host.keeper.begin()
    assert host.check().memory_shortage == 1
    host.keeper.end()
    assert host.limit.read_text() == str(400 * MIB)


@pytest.mark.parametrize("used", [LIMIT + MIB, LIMIT - 100 * MIB])
def test_the_limit_waits_until_it_would_kill_nothing(host: Host, used: int) -> None:
    host.use(used)
    host.keeper.begin()
    (problem,) = host.check().problems
    assert "use that memory already" in problem.problem and host.limit.read_text() != str(LIMIT)
    host.use(100 * MIB, cached=LIMIT)
    assert host.check() == NodeDescription(memory_reserve_bytes=448 * MIB) and host.limit.read_text() == str(LIMIT)
    assert host.check(is_stalled=True).memory_shortage == 3


async def test_a_member_keeps_the_order_before_any_manager_has_answered(host: Host, tmp_path: Path) -> None:
    node = Node(tmp_path, memory=host.keeper)
    await node.running()
    assert order_switch(host.directory).exists()
    await node.close()


def test_a_host_that_cannot_limit_says_so(tmp_path: Path) -> None:
    host = Host(tmp_path, 2)
    host.keeper.begin()
    host.limit.unlink()
    host.limit.mkdir()
    assert "/swarm cannot be limited" in host.check().problems[0].problem
    (tmp_path / "cgroup.controllers").write_text("cpu pids")
    host.restart()
    assert "cgroup_enable=memory" in host.check().problems[0].advice
    host.kernel.close()


def test_kills_for_the_hosts_lack_of_memory_are_named_for_an_hour(host: Host) -> None:
    host.log(
        record("oom_memcg=/swarm/t1", "/swarm/t1", "at_its_own_limit"),
        record("oom_memcg=/other", "/other/t1", "of_another_node"),
        record("global_oom", "/swarm/t1", "written_by_a_program", priority=14),
        record("oom_memcg=/swarm", "/swarm/build-1-2", "cc1"),
        record("oom_memcg=/swarm", "/swarm/t2", "php fpm"),
        record("oom_memcg=/swarm", "/swarm/t2", "php fpm"),
        record("global_oom", f"/swarm/engine/{'a' * 64}", "java"),
        record("global_oom", "/system.slice/cron.service", "sort"),
    )
    (problem,) = host.check(60).problems
    assert problem.problem == (
        "ran out of memory: the kernel killed sort, java in the container aaaaaaaaaaaa, php fpm in web.1, cc1 in a build, "
        "the last at 1970-01-01 00:01 UTC"
    )
    assert host.check(MENTIONED_FOR).problems and not host.check(MENTIONED_FOR + 61).problems


def test_tasks_are_asked_for_kills_when_they_are_new_and_when_the_host_counts_one(tmp_path: Path) -> None:
    kills = TaskKills(tmp_path)

    def suspects(count: int | None, running: str) -> str:
        (tmp_path / "vmstat").write_text("pgfault 7\n" + ("" if count is None else f"oom_kill {count}\n"))
        return "".join(sorted(kills.suspects(running)))

    assert [suspects(0, "ab"), suspects(0, "ab"), suspects(0, "abc"), suspects(1, "bc")] == ["ab", "", "c", "bc"]
    assert [suspects(1, "bc"), suspects(None, "bc"), suspects(None, "bc")] == ["", "bc", "bc"]


async def test_a_member_reports_the_kills_in_a_task_that_keeps_running(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    count = 0

    async def of_container(_: str) -> int:
        return count

    node = Node(tmp_path)
    monkeypatch.setattr("agent.node.memory.kills.host_kills", lambda _: count)
    monkeypatch.setattr(node.host.runtime, "memory_kills", of_container)
    member, _ = await node.running("t1")
    for count in (1, 2):
        await until(lambda expected=count: member.tasks.workers["t1"].status.memory_kills.count == expected)
    await node.close()
