"""What daemons cost while nothing happens. `./dev bench --idle` measures those of the quickstart.

A wake-up is a thread that continues after it has waited. That count depends much less on the machine's load than CPU time does.
Each host has a disk of its own, so the kernel's count of written bytes includes the file system's journal.
"""

import asyncio
import contextlib
import mmap
import os
import re
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from orchestrator.lab import lab as labs
from orchestrator.lab import quickstart
from orchestrator.lab.layout import LabOptions
from tests.bench.ours import daemons_of
from tests.bench.reporting import report, say
from tests.bench.scenarios import Figures
from tests.support.lab import TestLab, isolate, lab_name

PERIOD = 20.0  # seconds
WRITING_PERIOD = 300.0  # seconds; the disk probe writes once in this time
SETTLING = 70.0  # seconds until new tasks are no longer watched, and Linux has written the last changes to the disks
_SECTORS_WRITTEN, _SECTOR = 6, 512  # a column of a block device's `stat`, and its unit
# A mapping in /proc/PID/smaps: its first and last address, and its resident KiB.
_MAPPING = re.compile(r"^([0-9a-f]+)-([0-9a-f]+) .*?^Rss: +(\d+)", re.MULTILINE | re.DOTALL)
_ENTRY_BYTES, _PRESENT, _FRAME = 8, 1 << 63, (1 << 55) - 1  # an entry of /proc/PID/pagemap


def measure(daemons: Mapping[str, Sequence[int]]) -> Figures:
    """`daemons` has the processes of each host. The CPU time includes the programs that they run."""
    pids = [pid for some in daemons.values() for pid in some]
    began, used, before = time.monotonic(), cpu_seconds(daemons), _wake_ups(pids)
    time.sleep(PERIOD)
    seconds = time.monotonic() - began
    wake_ups = sum(count - before.get(thread, 0) for thread, count in _wake_ups(pids).items())
    return {
        "idle CPU, % of a core": 100 * (cpu_seconds(daemons) - used) / seconds,
        "idle wake-ups a second": wake_ups / seconds,
    }


def written(lab: TestLab) -> Figures:
    """What the hosts' disks would get in a day."""

    def counts() -> dict[str, int]:
        return {host.name: _bytes_written(host.state_directory) for host in lab.layout.hosts}

    before = counts()
    time.sleep(WRITING_PERIOD)
    per_day = 24 * 3600 / WRITING_PERIOD
    return {f"MB written a day by {host}": (count - before[host]) * per_day / 1e6 for host, count in counts().items()}


def _bytes_written(directory: Path) -> int:
    device = directory.stat().st_dev
    columns = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat").read_text().split()
    return int(columns[_SECTORS_WRITTEN]) * _SECTOR


def memory(daemons: Mapping[str, Sequence[int]]) -> dict[str, int]:
    """KiB of each host's distinct pages. A page that several of its daemons share counts once."""
    return {
        host: len({frame for pid in pids for frame in _page_frames(pid)}) * mmap.PAGESIZE // 1024
        for host, pids in daemons.items()
    }


def _page_frames(pid: int) -> Iterator[int]:
    """The physical pages that a process has in memory."""
    with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as table:
        for first, last, resident in _MAPPING.findall(Path(f"/proc/{pid}/smaps").read_text()):
            if int(resident):  # reserved ranges can span terabytes
                start, end = (int(address, 16) // mmap.PAGESIZE * _ENTRY_BYTES for address in (first, last))
                entries = memoryview(os.pread(table.fileno(), end - start, start)).cast("Q")
                yield from (entry & _FRAME for entry in entries if entry & _PRESENT)


def cpu_seconds(daemons: Mapping[str, Sequence[int]]) -> float:
    return sum(_cpu_seconds(pid) for pids in daemons.values() for pid in pids)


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
def quickstart_lab(options: LabOptions | None = None) -> Iterator[TestLab]:
    with lab_name() as name:
        if options is not None:
            asyncio.run(labs.up(name, 3, 2, say, with_registry=False, options=options))
        lab = TestLab(asyncio.run(quickstart.build_lab(name)))
        isolate(lab, *(host.name for host in lab.layout.hosts))
        quickstart.select_lab(name)
        asyncio.run(quickstart.build_image())
        asyncio.run(quickstart.deploy())
        time.sleep(PERIOD)  # the builder tidies up, and unused connections close
        yield lab


def main(runs: int) -> None:
    values = defaultdict(list)
    with quickstart_lab(LabOptions(disks=True)) as lab:
        time.sleep(SETTLING)
        for _ in range(runs):
            daemons = daemons_of(lab)
            sizes = {f"MiB of {host}": kib / 1024 for host, kib in memory(daemons).items()}
            for figure, value in (measure(daemons) | sizes).items():
                values[figure, "swarmctl"].append(value)
        values |= {(figure, "swarmctl"): [value] for figure, value in written(lab).items()}
    report(["swarmctl"], values, title="quickstart")
