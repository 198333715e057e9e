"""The order in which containers lose memory, CPU time and disk time on a full host. Pure.

Clones and builds lose first, then tasks by how far they exceed their reservations, then databases. The daemons come last:
they have the lowest OOM score, and are outside the cgroup of the containers.

The kernel adds a process's share of the memory, 0 to 1000, to its OOM score. So the scores of the ranks are as far apart as
the scale allows. Otherwise a large database would be killed before a small build.
"""

import enum
from typing import NamedTuple

from swarm.host import oom

ORDINARY_WEIGHT = 100  # of a cgroup that has none of its own, in the units of version 2
ORDINARY_SHARES = 1024  # the same in the units of version 1
_MAX_WEIGHT = 10_000
_MAX_CREDIT = 800  # for a reservation, so that a task stays ahead of the databases


class Rank(enum.Enum):
    """The priority of a kind of container. The values are the OOM score, and the weight for CPU time and disk time."""

    CLONE = oom.FIRST, 2
    BUILD = oom.FIRST, 10  # it must finish while tasks keep all CPUs busy
    TASK = oom.ORDINARY, ORDINARY_WEIGHT
    DATABASE = -900, 400


class Share(NamedTuple):
    """What the kernel is told about a container."""

    oom_score: int
    cpu_weight: int
    disk_weight: int
    protected_bytes: int  # the kernel takes the memory of others first

    @property
    def cpu_shares(self) -> int:
        """`cpu_weight` in the units of cgroup version 1."""
        return self.cpu_weight * ORDINARY_SHARES // ORDINARY_WEIGHT


def share_of(rank: Rank, reserved_bytes: int, reserved_nano_cpus: int, *, host_bytes: int, daemon_score: int) -> Share:
    """A container's OOM score and CPU weight.

    If the daemon could not lower its own score, the scale is squeezed into the scores above `daemon_score`."""
    score, weight = rank.value
    if rank is Rank.CLONE:
        reserved_bytes = reserved_nano_cpus = 0
    if rank is Rank.TASK and reserved_bytes:  # then the kernel counts only what it uses beyond its reservation
        score -= min(_MAX_CREDIT, 1000 * reserved_bytes // max(host_bytes, reserved_bytes))
    score = oom.FIRST - (oom.FIRST - score) * (oom.FIRST - daemon_score) // (oom.FIRST - oom.DAEMON)
    cpu_weight = min(_MAX_WEIGHT, weight + ORDINARY_WEIGHT * reserved_nano_cpus // 10**9)
    return Share(score, cpu_weight, weight, reserved_bytes)
