"""What containers use, as the kernel reports it."""

import os

from agent.runtime import usage
from agent.runtime.masks import Masks

NET_DEV = """Inter-|   Receive                                                |  Transmit
 face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed
    lo:    5000      50    0    0    0     0          0         0     5000      50    0    0    0     0       0          0
  eth0:    1000      10    0    0    0     0          0         0      200       2    0    0    0     0       0          0
  eth1:      30       1    0    0    0     0          0         0        4       1    0    0    0     0       0          0
"""


def test_traffic_counts_all_interfaces_but_the_loopback() -> None:
    assert usage.traffic(NET_DEV) == (1030, 204)
    assert usage.traffic("") == (0, 0)


def test_disks_are_summed_in_both_cgroup_versions() -> None:
    assert usage.disk_traffic("8:0 Read 10\n8:0 Write 4\n8:0 Total 14\n8:16 Read 1\nTotal 15\n") == (11, 4)
    assert usage.disk_traffic("8:0 rbytes=10 wbytes=4 rios=1 wios=1 dbytes=0 dios=0\n8:16 rbytes=1 wbytes=0\n") == (
        11,
        4,
    )


def test_processes_are_shown_and_those_that_ended_left_out() -> None:
    (found,) = usage.processes([os.getpid(), 2**22 + 1], Masks())
    assert (found.pid, found.parent, found.uid) == (os.getpid(), os.getppid(), os.geteuid())
    assert "python" in found.command and found.memory_bytes > 1 << 20 and found.age > 0
