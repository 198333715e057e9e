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
from swarm.v1.containers_pb2 import LocalContainer, LocalContainerSpec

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
