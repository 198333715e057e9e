"""How long a container may take to stop."""

from collections.abc import Iterable

from swarm.basics.clock import seconds_of
from swarm.v1.types_pb2 import ContainerSpec

DEFAULT_GRACE_PERIOD = 10.0  # seconds
SHUTDOWN_LIMIT = 20 * 60.0  # seconds for all containers of a host that shuts down; systemd allows 30 minutes in all
LEAVE_MARGIN = 40.0  # seconds for the managers and the agent, beside the grace periods


def grace_period(container: ContainerSpec) -> float:
    """Seconds between the stop signal and SIGKILL."""
    return seconds_of(container.stop_grace_period) if container.HasField("stop_grace_period") else DEFAULT_GRACE_PERIOD


def stop_timeout(containers: Iterable[ContainerSpec]) -> float:
    """Seconds to wait until stopping tasks have freed their networks, ports and volumes.

    Each may drain its connections for its grace period, and then take as long to exit."""
    return timeout_for(max(map(grace_period, containers), default=DEFAULT_GRACE_PERIOD))


def timeout_for(grace: float) -> float:
    """`stop_timeout` for a grace period of so many seconds."""
    return LEAVE_MARGIN + 2 * grace
