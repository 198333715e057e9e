"""The options of a build that apply to all its `RUN` steps."""

from dataclasses import dataclass
from pathlib import Path

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import HOST_GATEWAY, RAW_SOCKETS
from swarm.specs.containers.settings import check_ulimit
from swarm.specs.syntax import fields
from swarm.v1.builds_pb2 import BuildOptions
from swarm.v1.containers_pb2 import HostAccess
from swarm.v1.teams_pb2 import BuildLimits

from agent.runtime.spec.cpus import check_cpus


@dataclass(frozen=True)
class StepSettings:
    network: Path | None  # a network namespace or HOST_NETWORK; None: each step gets its own
    hosts: tuple[str, ...]  # ADDRESS NAME
    ulimits: tuple[tuple[str, int, int], ...]
    shm_bytes: int
    memory_bytes: int
    swap_bytes: int | None  # as in `ContainerSettings`
    cpu_limits: HostAccess
    capabilities_drop: tuple[str, ...]
    limits: BuildLimits  # of a team
    default_limits: tuple[str, ...] = ()  # as in `ContainerSettings`

    @property
    def in_key(self) -> object:
        """The settings that change what a command does. The others only decide whether it succeeds."""
        return self.hosts, self.ulimits, self.shm_bytes


def step_settings(options: BuildOptions, network: Path | None) -> StepSettings:
    """What the build's options mean for the containers of its steps. Raises InvalidArgument."""
    hosts = tuple(fields.host(text, "--add-host") for text in options.hosts)
    if any(line.split()[0] == HOST_GATEWAY for line in hosts):
        raise InvalidArgument(
            f"--add-host with {HOST_GATEWAY} does not work in builds, whose steps cannot reach the host; use --network host"
        )
    limits = [fields.ulimit(text) for text in options.ulimits]
    for limit in limits:
        check_ulimit("--ulimit", limit)
    if options.shm_size_bytes < 0 or options.memory_bytes < 0:
        raise InvalidArgument("--shm-size and --memory cannot be negative")
    ulimits = tuple((limit.name, limit.soft, limit.hard) for limit in limits)
    cpu_limits = HostAccess(
        cpu_shares=options.cpu_shares,
        cpu_period=options.cpu_period,
        cpu_quota=options.cpu_quota,
        cpus=options.cpus,
        memory_nodes=options.memory_nodes,
    )
    check_cpus(cpu_limits)
    dropped = (RAW_SOCKETS,) if options.HasField("limits") else ()  # as for the tasks of teams
    return StepSettings(
        network,
        hosts,
        ulimits,
        options.shm_size_bytes,
        options.memory_bytes,
        _swap(options),
        cpu_limits,
        dropped,
        options.limits,
        (("memory",) if options.memory_by_default else ()) + (("pids",) if options.limits.pids_by_default else ()),
    )


def _swap(options: BuildOptions) -> int | None:
    total = options.memory_swap_bytes
    if total <= 0:
        return -1 if total else None
    if not 0 < options.memory_bytes <= total:
        raise InvalidArgument("--memory-swap counts memory and swap together; also give a --memory that is not larger")
    return total - options.memory_bytes
