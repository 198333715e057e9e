"""What daemons cost while nothing happens. `./dev bench --idle` measures those of the quickstart.

A wake-up is a thread that continues after it has waited. That count depends much less on the machine's load than CPU time does.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from orchestrator.lab import quickstart
from tests.bench.ours import daemons_of
from tests.bench.reporting import report
from tests.bench.scenarios import Figures
from tests.bench.subject import resident
from tests.cluster.test_own_images import isolate
from tests.support.lab import TestLab, lab_name

PERIOD = 20.0  # seconds


def measure(daemons: Mapping[str, Sequence[int]]) -> Figures:
    """`daemons` has the processes of each host. The CPU time includes the programs that they run."""
    pids = [pid for some in daemons.values() for pid in some]
    began, used, before = time.monotonic(), sum(map(_cpu_seconds, pids)), _wake_ups(pids)
    time.sleep(PERIOD)
    seconds = time.monotonic() - began
    wake_ups = sum(count - before.get(thread, 0) for thread, count in _wake_ups(pids).items())
    return {
        "idle CPU, % of a core": 100 * (sum(map(_cpu_seconds, pids)) - used) / seconds,
        "idle wake-ups a second": wake_ups / seconds,
    }


def memory(daemons: Mapping[str, Sequence[int]]) -> dict[str, int]:
    """Resident KiB of each host."""
    return {host: sum(map(resident, pids)) for host, pids in daemons.items()}


def _cpu_seconds(pid: int) -> float:
    """0 after its exit. Its parent then has that time."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except OSError:
        return 0.0
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")


def _wake_ups(pids: Sequence[int]) -> dict[Path, int]:
    """Of each thread."""
    counts = {}
    for pid in pids:
        for file in Path(f"/proc/{pid}/task").glob("*/status"):
            with contextlib.suppress(OSError):
                counts[file] = int(file.read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0])
    return counts


@contextlib.contextmanager
def quickstart_lab() -> Iterator[TestLab]:
    with lab_name() as name:
        lab = TestLab(asyncio.run(quickstart.build_lab(name)))
        isolate(lab, *(host.name for host in lab.layout.hosts))
        quickstart.select_lab(name)
        asyncio.run(quickstart.build_image())
        asyncio.run(quickstart.deploy())
        time.sleep(PERIOD)  # the builder tidies up, and unused connections close
        yield lab


def main(runs: int) -> None:
    values = defaultdict(list)
    with quickstart_lab() as lab:
        for _ in range(runs):
            daemons = daemons_of(lab)
            sizes = {f"resident MiB of {host}": kib / 1024 for host, kib in memory(daemons).items()}
            for figure, value in (measure(daemons) | sizes).items():
                values[figure, "swarmctl"].append(value)
    report(["swarmctl"], values, title="quickstart")
