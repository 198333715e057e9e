"""Runs a part of the tests in stages. Each stage is one pytest process, and nothing runs beside it."""

import os
import resource
import subprocess
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from pytest import ExitCode
from swarm.host.linux import become_subreaper

from tests.suite.plugin import EXTENDED, GATE, QUICK
from tests.suite.results import Result, Results
from tests.suite.shards import shard_of


@dataclass(frozen=True)
class Stage:
    name: str
    part: str
    paths: Sequence[str]
    arguments: Sequence[str]  # of pytest

    @property
    def needs_lab(self) -> bool:
        return any(path.startswith("tests/cluster") for path in self.paths)

    @property
    def options(self) -> list[str]:
        """All that pytest needs to select and run the stage's tests."""
        paths = f"testpaths={' '.join(self.paths)}"
        return ["-p", "tests.suite.plugin", f"--part={self.part}", "-o", paths, *self.arguments]


@dataclass(frozen=True)
class Run:
    """A stage that has ended."""

    stage: Stage
    code: int
    seconds: float
    cpu_seconds: float
    results: Sequence[Result]

    @property
    def passed(self) -> bool:
        return self.code in (ExitCode.OK, ExitCode.NO_TESTS_COLLECTED)


def stages_of(part: str) -> list[Stage]:
    cpus = len(os.sched_getaffinity(0))
    fast = [_workers(cpus + 1), "--dist=worksteal", "-m", "not cluster"]  # one more, because tests often wait
    if part == QUICK:
        return [Stage(QUICK, part, ["tests/integration", "tests/unit"], fast)]
    if part == EXTENDED:
        return [Stage(EXTENDED, part, ["tests/simulation", "tests/unit"], fast)]
    if part == GATE:
        return [
            Stage("gate/fast", part, ["tests/simulation", "tests/integration", "tests/unit"], fast),
            Stage("gate/cluster", part, ["tests/cluster"], ["-m", "cluster"]),  # one lab at a time
        ]
    found = {str(path): shard_of(str(path)) for path in sorted(Path("tests").rglob("test_*.py"))}
    files = [path for path, shard in found.items() if shard and shard.name == part]
    if not any(path.startswith("tests/cluster/") for path in files):
        return [Stage(part, part, files, fast)] if files else []
    in_groups = [_workers(cpus), "--dist=loadgroup", "--no-loadscope-reorder"]  # see tests/cluster/conftest.py
    return [
        Stage(part, part, files, [*in_groups, "-m", "cluster and not exclusive"]),
        Stage(f"{part}/exclusive", part, files, ["-m", "exclusive"]),
    ]


def run(stage: Stage, arguments: Sequence[str], results: Results) -> Run:
    """Also leaves a JUnit report among the results. Paths in `arguments` replace those of the stage."""
    print(f"\nStage: {stage.name}", flush=True)
    report = results.directory / f"{stage.name.replace('/', '-')}.xml"
    command = [sys.executable, "-m", "pytest", f"--results={results.directory}", f"--junitxml={report}"]
    command.append("--max-worker-restart=0")  # a new worker would run the test again that has hung or crashed
    known, began, used = len(results.read()), time.monotonic(), _cpu_seconds()
    code = _run_with_orphans([*command, *stage.options, *arguments])
    own = [result for result in results.read()[known:] if result.part == stage.part]
    return Run(stage, code, time.monotonic() - began, _cpu_seconds() - used, own)


def _workers(count: int) -> str:
    return f"-n{os.environ.get('SWARM_TEST_WORKERS') or min(count, 6)}"


def _run_with_orphans(command: Sequence[str]) -> int:
    """Adopts and reaps the daemons that the command's tests start, so their CPU time counts as that of our children."""
    become_subreaper()
    process = subprocess.Popen(command)
    try:
        while (pid := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT).si_pid) != process.pid:
            os.waitpid(pid, 0)
    finally:
        process.wait()  # after Ctrl-C, it removes its labs
    return process.returncode


def _cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime
