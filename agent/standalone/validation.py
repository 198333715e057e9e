"""Refuses a container at its creation if it could never start.

It builds the OCI specification once, for a host that offers everything. So the rules are those of the start. Whatever may
still change before the start is checked only then: binaries of the host, networks, other containers, the files and their users.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path

from swarm.errors import InvalidArgument
from swarm.names import ALL_CAPABILITIES, HOST_NETWORK
from swarm.v1.containers_pb2 import HostAccess, LocalContainer, LocalContainerSpec

from agent.network.bridge.allocation import check_mac, check_ports
from agent.runtime.interface import ContainerSettings
from agent.runtime.spec.access import Peer, peers_of, with_access
from agent.runtime.spec.document import HostFacts, specification
from agent.runtime.spec.users import Identity

MAX_RECORD_BYTES = 2 << 20  # half of a gRPC message
SYSCTLS = Path("/proc/sys")
_FIXED_GROUPS = ("net.core", "net.ipv4", "fs.mqueue", "kernel")  # no interface or module of a container adds to them
_NUMBERS = re.compile(r"[0-9\s-]+")
_NUMBERS_OR_RANGES = re.compile(r"\s*(-?[0-9][0-9a-fA-FxX\s,-]*)?")
SYSTEM = Path("/sys/devices/system")
SHORTEST, LONGEST = 1000, 1_000_000  # microseconds of a period or a quota; the kernel's bounds
_RANGE = re.compile(r"([0-9]{1,4})(?:-([0-9]{1,4}))?")
_SOMEWHERE = Path("/")
_ANY_HOST = HostFacts(
    cgroup_version_2=True,
    may_raise_limits=True,
    capabilities=frozenset(ALL_CAPABILITIES),
    init_program=_SOMEWHERE,
    apparmor_profile="any",
    gpu_hook=_SOMEWHERE / "hook",
)


def check_startable(spec: LocalContainerSpec, settings: ContainerSettings) -> None:
    """`settings` are those of `spec`. Raises InvalidArgument."""
    on_host = spec.network_mode == HOST_NETWORK
    settings = replace(settings, network_namespace=None if on_host else _SOMEWHERE)
    built = specification(settings, Identity(uid=0, gid=0, groups=(), home="/"), _ANY_HOST, "/")
    with_access(built, spec.host, _ANY_HOST, dict.fromkeys(peers_of(spec.host), Peer(1, _SOMEWHERE)))
    check_known_sysctls(settings.sysctls)
    if not on_host:
        list(check_ports(spec.ports))
    for endpoint in spec.endpoints:
        check_mac(endpoint.mac)
    if spec.host.shm_bytes < 0:
        raise InvalidArgument("the size of /dev/shm cannot be less than 0")


def check_size(record: LocalContainer) -> None:
    """Raises InvalidArgument if no response could hold the container. The list of all containers would fail too."""
    if (size := record.ByteSize()) > MAX_RECORD_BYTES:
        raise InvalidArgument(
            f"the container's settings take {size} bytes, and at most {MAX_RECORD_BYTES} are allowed; put large values in files"
        )


def check_known_sysctls(wanted: Mapping[str, str], kernel: Path = SYSCTLS) -> None:
    """Raises InvalidArgument if this kernel lacks a sysctl, or if a numeric sysctl gets a word."""
    for name, value in wanted.items():
        try:
            present = kernel.joinpath(*name.split(".")).read_text()
        except FileNotFoundError:
            if name.rpartition(".")[0] in _FIXED_GROUPS:
                raise InvalidArgument(f'sysctl "{name}" is unknown to this kernel; `sysctl -a` lists them') from None
        except OSError:
            continue  # some can only be written
        else:
            is_text = name.endswith(("_mask", "domainname")) or not _NUMBERS.fullmatch(present.strip())
            if not is_text and not _NUMBERS_OR_RANGES.fullmatch(value):
                raise InvalidArgument(f'sysctl "{name}" cannot be set to "{value[:80]}"; give a number')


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
