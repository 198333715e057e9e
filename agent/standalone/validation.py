"""Refuses a container at its creation if it could never start, and warns of the settings that it will not get.

The runtime builds the OCI specification once, so the rules are those of the start. Whatever may still change before the
start is checked only then: binaries and GPUs of the host, networks, other containers, the files and their users.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import HOST_NETWORK, PREDEFINED_NETWORKS
from swarm.specs.networking.options import endpoint_sysctls, endpoint_warnings
from swarm.v1.containers_pb2 import LocalContainer, LocalContainerSpec

from agent.network.bridge.allocation import check_mac, check_ports
from agent.network.bridge.networks import StandaloneNetworks
from agent.runtime.device_requests import wanted_devices
from agent.runtime.interface import ContainerSettings, Runtime
from agent.runtime.spec.dry_run import SOMEWHERE

MAX_RECORD_BYTES = 2 << 20  # half of a gRPC message
SYSCTLS = Path("/proc/sys")
_FIXED_GROUPS = ("net.core", "net.ipv4", "fs.mqueue", "kernel")  # no interface or module of a container adds to them
_NUMBERS = re.compile(r"[0-9\s-]+")
_NUMBERS_OR_RANGES = re.compile(r"\s*(-?[0-9][0-9a-fA-FxX\s,-]*)?")


def check_startable(spec: LocalContainerSpec, settings: ContainerSettings, runtime: Runtime) -> tuple[str, ...]:
    """Checks that this host can start the container.

    `settings` are those of `spec`. Returns what this host cannot give the container. Raises InvalidArgument."""
    on_host = spec.network_mode == HOST_NETWORK
    notices = runtime.notices(replace(settings, network_namespace=None if on_host else SOMEWHERE))
    wanted_devices(spec.host.device_requests)
    check_known_sysctls(settings.sysctls)
    if not on_host:
        list(check_ports(spec.ports))
    for endpoint in spec.endpoints:
        check_mac(endpoint.mac)
        endpoint_sysctls(endpoint.driver_options)
    if spec.host.shm_bytes < 0:
        raise InvalidArgument("the size of /dev/shm cannot be less than 0")
    return notices


def network_warnings(spec: LocalContainerSpec, networks: StandaloneNetworks) -> Iterator[str]:
    """One for each setting that has no effect in the container's networks."""
    if spec.network_mode in PREDEFINED_NETWORKS and (spec.ports or spec.publish_all):
        yield f"published ports have no effect in the network {spec.network_mode}"
    for endpoint in spec.endpoints:
        yield from endpoint_warnings(endpoint.driver_options)
        if endpoint.mac and not networks.is_local(endpoint.network):
            yield f"the MAC address has no effect in the network {endpoint.network}, which is no bridge of this host"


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
            current = kernel.joinpath(*name.split(".")).read_text()
        except FileNotFoundError:
            if name.rpartition(".")[0] in _FIXED_GROUPS:
                raise InvalidArgument(f'sysctl "{name}" is unknown to this kernel; `sysctl -a` lists them') from None
        except OSError:
            continue  # some can only be written
        else:
            is_text = name.endswith(("_mask", "domainname")) or not _NUMBERS.fullmatch(current.strip())
            if not is_text and not _NUMBERS_OR_RANGES.fullmatch(value):
                raise InvalidArgument(f'sysctl "{name}" cannot be set to "{value[:80]}"; give a number')
