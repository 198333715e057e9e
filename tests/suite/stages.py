"""Which tests run together, and in which order. Every stage runs, also after a failure."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

FAST = ("tests/integration", "tests/simulation", "tests/unit")
# These never wait for a real clock, so they pass however little CPU time they get.
PATIENT = tuple(f"tests/simulation/{name}" for name in ("control_plane", "images", "large", "raft", "volumes"))
# Linux shares the CPU time among sessions first. So a background stage has its own, with the lowest priority.
IDLY = ("setsid", "sh", "-c", '{ echo 19 >/proc/self/autogroup; } 2>/dev/null; exec nice -n 19 "$@"', "sh")


@dataclass(frozen=True)
class Stage:
    name: str
    arguments: Sequence[str]  # of pytest
    background: bool = False  # it gets the CPU time that the later stages leave over


def workers() -> list[str]:
    """One more than CPUs, because tests often wait."""
    return ["-n", os.environ.get("SWARM_TEST_WORKERS") or str(min(len(os.sched_getaffinity(0)) + 1, 6))]


def quick() -> list[Stage]:
    return [Stage("fast", [*workers(), "--dist=worksteal", "--quick", "-o", f"testpaths={' '.join(FAST)}"])]


def complete() -> list[Stage]:
    ignored = [f"--ignore={path}" for path in PATIENT]
    in_groups = ["--dist=loadgroup", "--no-loadscope-reorder"]  # see tests/cluster/conftest.py
    return [
        Stage("simulations", ["-n2", "--dist=worksteal", "-o", "faulthandler_timeout=3600", *PATIENT], background=True),
        Stage("exclusive", ["-m", "exclusive", "tests/cluster"]),  # it leaves the simulations the most CPU time
        Stage("fast", [*workers(), "--dist=worksteal", *ignored, *FAST]),
        Stage("cluster", [*workers(), *in_groups, "-m", "not exclusive", "tests/cluster"]),
    ]


def run(stages: Sequence[Stage], arguments: Sequence[str], results: Path) -> dict[str, int]:
    """Returns pytest's exit code for each stage, and leaves its JUnit report in `results` as NAME.xml."""
    results.mkdir(parents=True, exist_ok=True)
    processes = {}
    with contextlib.ExitStack() as running:
        for stage in stages:
            report = results / f"{stage.name}.xml"
            report.unlink(missing_ok=True)
            command = [sys.executable, "-m", "pytest", f"--junitxml={report}", *stage.arguments, *arguments]
            if stage.background:
                with report.with_suffix(".log").open("w") as log:
                    process = running.enter_context(subprocess.Popen([*IDLY, *command], stdout=log, stderr=log))
                running.callback(process.send_signal, signal.SIGINT)  # Ctrl-C does not reach its session
            else:
                print(f"\nStage: {stage.name}", flush=True)
                process = subprocess.Popen(command)
                running.callback(process.wait)  # after Ctrl-C, it removes its labs
                process.wait()
            processes[stage.name] = process
        for stage in stages:
            if stage.background:
                print(f"\nStage: {stage.name}", flush=True)
                processes[stage.name].wait()
                print((results / f"{stage.name}.log").read_text(), end="")
    return {name: process.returncode for name, process in processes.items()}
