"""The options of a build that apply to all its `RUN` steps."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

from swarm.errors import InvalidArgument
from swarm.names import HOST_GATEWAY
from swarm.specs import fields
from swarm.specs.containers import check_ulimit
from swarm.v1.builds_pb2 import BuildOptions


@dataclass(frozen=True)
class StepSettings:
    network: Path | None  # a network namespace or HOST_NETWORK; None: each step gets its own
    hosts: tuple[str, ...]  # ADDRESS NAME
    ulimits: tuple[tuple[str, int, int], ...]
    shm_bytes: int
    memory_bytes: int

    @property
    def in_key(self) -> object:
        """The settings that change what a command does. The others only decide whether it succeeds."""
        return self.hosts, self.ulimits, self.shm_bytes


def step_settings(options: BuildOptions, network: Path | None) -> StepSettings:
    """Raises InvalidArgument."""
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
    return StepSettings(network, hosts, ulimits, options.shm_size_bytes, options.memory_bytes)
