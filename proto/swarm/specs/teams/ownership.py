"""What a team owns, and what an administrator can allow it. Pure.

A name decides who owns a thing, because undeclared volumes, events and the logs of removed services have nothing else.
"""

import enum
import posixpath
import re
from collections.abc import Callable, Iterable
from pathlib import PurePosixPath

from swarm.specs.images.registries import normal_prefix
from swarm.specs.networking.domains import WILDCARD
from swarm.v1.teams_pb2 import PortRange, TeamSpec

SEPARATORS = "-_./"  # between a prefix and the rest of a name

# Paths with sockets or keys, and those with programs that root runs.
_READ_AS_ROOT = (
    "/run/docker.sock", "/var/run/docker.sock", "/run/swarm", "/var/run/swarm", "/var/lib/swarm", "/root", "/etc/shadow",
)  # fmt: skip
_WRITTEN_AS_ROOT = ("/bin", "/boot", "/dev", "/etc", "/home", "/lib", "/proc", "/sbin", "/sys", "/usr", "/var/spool")
_ROOT_CAPABILITIES = ("ALL", "BPF", "DAC_READ_SEARCH", "SYS_ADMIN", "SYS_MODULE", "SYS_RAWIO")
_DISKS = ("/dev/disk", "/dev/dm-", "/dev/mapper", "/dev/md", "/dev/mem", "/dev/nvme", "/dev/sd", "/dev/vd", "/dev/xvd")


class Allowance(enum.StrEnum):
    """A setting that members may use only if `TeamSpec.allowed` has it, as NAME or as NAME=VALUE."""

    BIND_MOUNT = "bind-mount"
    BUILD_URL = "build-url"
    CAP_ADD = "cap-add"
    DEVICE = "device"
    EGRESS = "egress"
    GENERIC_RESOURCE = "generic-resource"
    HOST_IPC = "host-ipc"
    HOST_NETWORK = "host-network"
    HOST_PID = "host-pid"
    IMAGE = "image"
    LOG_DRIVER = "log-driver"
    OOM_SCORE_ADJ = "oom-score-adj"
    PRIVILEGED = "privileged"
    RANDOM_PORT = "random-port"
    SUBNET = "subnet"
    SYSCTL = "sysctl"
    ULIMIT = "ulimit"
    VOLUME_BACKUP = "volume-backup"
    VOLUME_DRIVER = "volume-driver"
    VOLUME_HOOK = "volume-hook"
    VOLUME_OPT = "volume-opt"


def allows(team: TeamSpec, allowance: Allowance, value: str = "") -> bool:
    return allowance.value in team.allowed or f"{allowance}={value}" in team.allowed


def gives_root(entry: str) -> bool:
    """Whether an entry of `TeamSpec.allowed` is known to open a way to root on the hosts. Others may open one too."""
    name, _, value = entry.partition("=")
    match name:
        case Allowance.BIND_MOUNT:
            if "{{" in value:  # a member can fill a placeholder with "../.."
                return True
            path = PurePosixPath(posixpath.normpath("/" + re.sub(r":(ro|rshared)\Z", "", value).lstrip("/")))
            places = _READ_AS_ROOT if value.endswith(":ro") else (*_READ_AS_ROOT, *_WRITTEN_AS_ROOT)
            return any(path.is_relative_to(each) or PurePosixPath(each).is_relative_to(path) for each in places)
        case Allowance.CAP_ADD:
            return not value or value in _ROOT_CAPABILITIES
        case Allowance.DEVICE:
            return not value or posixpath.normpath(value).startswith(_DISKS)
    return name in (Allowance.VOLUME_OPT, Allowance.PRIVILEGED, Allowance.HOST_PID)


ADMINISTRATOR_CAN = "an administrator can allow it: "


def who_can(team: str, flags: str) -> str:
    """The end of a refusal: the command with which an administrator can allow it. `flags` are those of `team update`."""
    return f"{ADMINISTRATOR_CAN}swarmctl team update {flags} {team}"


def prefixes_of(team: TeamSpec) -> tuple[str, ...]:
    return team.name, *team.prefixes


def name_matcher(prefixes: Iterable[str]) -> Callable[[str], object]:
    """A function that accepts the prefixes, and the names that begin with a prefix and a separator."""
    return re.compile(rf"(?:{'|'.join(map(re.escape, prefixes)) or '(?!)'})(?:[{SEPARATORS}]|\Z)").match


def owns_name(team: TeamSpec, name: str) -> bool:
    return bool(name_matcher(prefixes_of(team))(name))


def owns_domain(team: TeamSpec, domain: str) -> bool:
    return any(f".{domain.removeprefix(WILDCARD)}".endswith(f".{own}") for own in team.domains)


def owns_port(team: TeamSpec, port: int) -> bool:
    return any(each.first <= port <= each.last for each in team.ports)


def owns_repository(team: TeamSpec, repository: str) -> bool:
    return any(normal_prefix(repository).startswith(normal_prefix(own)) for own in team.repositories)


def default_network_of(team: TeamSpec) -> str:
    """The network of the team's services that name none."""
    return f"{team.name}-default"


def show_ports(ports: PortRange) -> str:
    return str(ports.first) if ports.first == ports.last else f"{ports.first}-{ports.last}"
