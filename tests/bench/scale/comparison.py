"""`./dev bench --scale --vs-release COMMIT [--hosts N --tasks M]`: a large swarm of this version, then one of a release.

The managers and `swarmctl` differ. The simulated hosts are the same for both. No task fails before the restart, so the store is
smaller than in `table`.
"""

import math
import tempfile
import time
from pathlib import Path

from tests.bench.reporting import say
from tests.bench.scale.swarm import large_swarm
from tests.bench.scale.table import asking_all_nodes, connect, deploy, first_lines, restart, shown
from tests.support.releases import RELEASES, Program

LISTS_PERIOD = 30  # seconds


def lists(swarm, tasks):
    """Takes equally long for both versions, so that both have written their Raft snapshot before the restart."""
    end = time.monotonic() + LISTS_PERIOD
    for words in ("volume ls", "service logs --tail 10 web"):
        yield from asking_all_nodes(swarm, words)
    time.sleep(max(0, end - time.monotonic()))


def measure(name, program, hosts, tasks, managers):
    figures = {}
    with large_swarm(hosts, managers, program) as swarm:
        for step in (connect, deploy, lists, restart, first_lines):
            for figure, value in step(swarm, tasks):
                figures[figure] = value
                say(f"{name}: {figure.strip()}: {shown(value)}")
    return figures


def gain(figure, ours, theirs):
    """How many times better our figure is. More is better for rates, and less for all others."""
    more, less = (ours, theirs) if figure.endswith("per second") else (theirs, ours)
    return more / less if less else math.nan


def main(commit, hosts, tasks, managers):
    level = next(level for level, each in RELEASES.items() if each == commit)
    with tempfile.TemporaryDirectory(prefix="swarm-bench-") as directory:
        released = Program.of(level, Path(directory))
        ours = measure("ours", Program(), hosts, tasks, managers)
        theirs = measure(commit, released, hosts, tasks, managers)
    print(f"{f'{hosts:,} hosts, {tasks:,} tasks':48}{'ours':>10}{commit:>10}{'× better':>10}")
    for figure, value in ours.items():
        cells = value, theirs[figure], gain(figure, value, theirs[figure])
        print(f"{figure:48}" + "".join(f"{shown(cell):>10}" for cell in cells))
