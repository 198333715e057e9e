"""What an agent reports to the managers about its host."""

import os
from collections.abc import Collection
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.identity.peers import Peer, Role

from agent.host.kernel_files import KernelFiles
from agent.node import host_problems
from agent.node.host_problems import HostProblems, certificate_problems, clock_problems, disk_problems, memory_problems
from agent.session.clocks import ClockComparison
from tests.support.agents.nodes import Node
from tests.support.clock import ManualClock
from tests.support.waiting import until

GIB = 1 << 30


def disk(monkeypatch: pytest.MonkeyPatch, size: float, free: float, files: int = 1000, free_files: int = 900) -> None:
    """All disks have this size and free space, in GiB."""
    blocks, left = int(size * GIB / 4096), int(free * GIB / 4096)
    answer: Any = SimpleNamespace(
        f_frsize=4096, f_blocks=blocks, f_bfree=left, f_bavail=left, f_files=files, f_favail=free_files
    )
    monkeypatch.setattr(os, "statvfs", lambda _: answer)


@pytest.mark.parametrize(
    ("size", "free", "kinds"),
    [
        (100, 50, []),
        (4000, 300, []),  # 93 % are in use, and there is plenty of room
        (100, 5, ["disk-filling"]),
        (100, 0.9, ["disk-full"]),
        (0.024, 0, ["disk-full"]),
    ],
)
def test_a_disk_is_a_problem_if_little_room_is_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: float, free: float, kinds: list[str]
) -> None:
    disk(monkeypatch, size, free)
    assert [problem.kind for problem in disk_problems(tmp_path)] == kinds


def test_a_disk_without_room_for_names_is_full_and_one_that_counts_no_files_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    disk(monkeypatch, 100, 50, files=100_000, free_files=12)
    (problem,) = disk_problems(tmp_path)
    assert problem.kind == "disk-full" and "only 12 more files" in problem.problem
    disk(monkeypatch, 100, 50, files=0, free_files=0)
    assert not list(disk_problems(tmp_path))


def test_the_managers_directory_may_go_while_the_disks_are_checked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (manager := tmp_path / "manager").mkdir()
    stat = Path.stat

    def stat_and_remove(path: Path, **options: Any) -> os.stat_result:
        found = stat(path, **options)
        if path == manager:
            manager.rmdir()
        return found

    disk(monkeypatch, 100, 5)
    monkeypatch.setattr(Path, "stat", stat_and_remove)
    assert [problem.kind for problem in disk_problems(tmp_path)] == ["disk-filling"]


def test_a_disk_at_the_limit_does_not_go_to_and_fro(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def kinds(free: float, known: Collection[str]) -> list[str]:
        disk(monkeypatch, 100, free)
        return [problem.kind for problem in disk_problems(tmp_path, known)]

    assert kinds(1.05, ()) == ["disk-filling"]
    assert kinds(1.05, ["disk-full"]) == ["disk-full"]
    assert kinds(1.3, ["disk-full"]) == ["disk-filling"]


def test_programs_that_wait_for_memory_are_a_problem(tmp_path: Path) -> None:
    proc, pressure = KernelFiles(tmp_path), tmp_path / "pressure/memory"
    pressure.parent.mkdir()
    assert not list(memory_problems(proc))  # the kernel does not report it
    some = "some avg10=80.00 avg60=70.00 avg300=9.00 total=1\n"
    pressure.write_text(some + "full avg10=60.00 avg60=4.00 avg300=2.00 total=1\n")
    assert not list(memory_problems(proc))
    pressure.write_text(some + "full avg10=60.00 avg60=34.20 avg300=2.00 total=1\n")
    (problem,) = memory_problems(proc)
    assert "34 % of the last minute" in problem.problem


def test_a_certificate_is_a_problem_only_if_it_should_have_been_renewed_long_ago() -> None:
    peer = Peer("n1", Role.WORKER, "c1", expires_at=100 * 86400.0, issued_at=0.0)
    assert not list(certificate_problems(peer, 60 * 86400.0))
    (problem,) = certificate_problems(peer, 90 * 86400.0)
    assert problem.problem.endswith("expires in 10 days")


def test_a_clock_is_compared_within_what_the_answer_took() -> None:
    clock = ManualClock(1000.0)
    clock.advance(6.0)  # the manager answered after 6 s
    for now, ahead in ((1000.5, 0.0), (1006.0, 0.0), (940.0, 60.0), (1066.0, -60.0)):
        assert ClockComparison.of(1000.0, now, clock).ahead == ahead
    compared = ClockComparison.of(1000.0, 940.0, clock)
    (problem,) = clock_problems(compared.ahead_now(clock))
    assert problem.problem == "has a clock that is 60 s ahead of a manager's"
    corrected = SimpleNamespace(wall=lambda: clock.now + 3600 - 60, monotonic=lambda: clock.now + 3600)
    assert not list(clock_problems(compared.ahead_now(corrected)))


def test_a_problem_keeps_the_time_when_it_began() -> None:
    problems = HostProblems()
    found = host_problems.HostProblem(kind="disk-full", problem="has a full disk")
    assert problems.replace([found], 10.0)
    assert not problems.replace([host_problems.HostProblem(kind="disk-full", problem="is fuller")], 20.0)
    (known,) = problems.all()
    assert (known.problem, known.since.seconds) == ("is fuller", 10)
    assert problems.replace([], 30.0)


async def test_a_new_session_reports_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    node = Node(tmp_path)
    try:
        disk(monkeypatch, 100, 50)
        member, session = node.begin()
        await session.begun.wait()
        assert not member.hello().description.problems
        disk(monkeypatch, 100, 0)
        await until(lambda: session.reopened)
        assert [problem.kind for problem in member.hello().description.problems] == ["disk-full"]
    finally:
        await node.close()
