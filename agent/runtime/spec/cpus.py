"""Checks the CPU limits of a container or a build against this host."""

import re
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.v1.containers_pb2 import HostAccess

SYSTEM = Path("/sys/devices/system")
SHORTEST, LONGEST = 1000, 1_000_000  # microseconds of a period or a quota; the kernel's bounds
_RANGE = re.compile(r"([0-9]{1,4})(?:-([0-9]{1,4}))?")


def check_cpus(access: HostAccess, system: Path = SYSTEM) -> None:
    """Checks the CPUs, memory nodes and CPU time. The kernel would refuse them only at the start. Raises InvalidArgument."""
    if access.cpu_period and not SHORTEST <= access.cpu_period <= LONGEST:
        raise InvalidArgument(
            f"the CPU period {access.cpu_period} is out of range; give {SHORTEST} to {LONGEST} microseconds"
        )
    if 0 < access.cpu_quota < SHORTEST:
        raise InvalidArgument(f"the CPU quota {access.cpu_quota} is too small; give at least {SHORTEST} microseconds")
    for text, flag, things, kind in (
        (access.cpus, "cpus", "CPUs", "cpu"),
        (access.memory_nodes, "mems", "memory nodes", "node"),
    ):
        if not text:
            continue
        wanted = _numbers(text)
        if not wanted:
            raise InvalidArgument(f"Invalid value {text[:80]} for cpuset {flag}; write numbers and ranges, as in 0-3,5")
        listing = system / kind / "online"
        online = listing.read_text().strip() if listing.exists() else "0"  # a kernel without NUMA lists no nodes
        if wanted & ~_numbers(online):
            raise InvalidArgument(f"Requested {things} are not available - requested {text[:80]}, available: {online}")


def _numbers(text: str) -> int:
    """A bit for each number of a list such as `0-3,5`. 0 if it is malformed."""
    numbers = 0
    for part in text.split(","):
        found = _RANGE.fullmatch(part)
        span = range(int(found[1]), int(found[2] or found[1]) + 1) if found else None
        if not span:
            return 0
        numbers |= (1 << span.stop) - (1 << span.start)
    return numbers
