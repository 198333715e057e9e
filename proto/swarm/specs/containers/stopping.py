"""How long a container may take to stop."""

from __future__ import annotations

from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import ContainerSpec

DEFAULT_GRACE_PERIOD = 10.0  # seconds


def grace_period(container: ContainerSpec) -> float:
    """Seconds between the stop signal and SIGKILL."""
    return seconds_of(container.stop_grace_period) if container.HasField("stop_grace_period") else DEFAULT_GRACE_PERIOD
