"""What a host uses, as its kernel says."""

import os
from pathlib import Path

from agent.node.host_usage import host_usage


def test_the_kernels_counters_become_seconds_and_bytes(tmp_path: Path) -> None:
    ticks = os.sysconf("SC_CLK_TCK")
    columns = [ticks * seconds for seconds in (5, 1, 2, 900, 90, 0, 1, 1, 4, 0)]  # the last ones are in the first ones
    line = " ".join(map(str, columns))
    (tmp_path / "stat").write_text(f"cpu  {line}\ncpu0 {line}\ncpu1 {line}\nintr 5 0\n")
    (tmp_path / "meminfo").write_text(
        "MemTotal:  8000 kB\nMemFree:  100 kB\nMemAvailable:  6000 kB\nHugePages_Total: 0\n"
    )
    found = host_usage(tmp_path, tmp_path)
    assert (found.cpu_seconds, found.cpus) == (10, 2)
    assert (found.memory_bytes, found.memory_limit) == (2000 * 1024, 8000 * 1024)
    assert 0 < found.disk_bytes <= found.disk_limit
