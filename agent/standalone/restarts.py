"""Decides whether a container that has exited is restarted. Pure."""

from swarm.specs.containers.restart_rules import ALWAYS, ON_FAILURE, UNLESS_STOPPED
from swarm.v1.containers_pb2 import LocalContainer

FIRST_DELAY = 0.1  # seconds; doubles with each restart in a row
MAXIMUM_DELAY = 60.0
STABLE_RUN = 10.0  # a run of that many seconds counts as a success, so the next restart is quick again
LOST = 137  # the exit code of a container whose exit was not recorded, as after SIGKILL


def starts_again(container: LocalContainer, *, with_host: bool = False) -> bool:
    """Whether the policy starts a container that has just exited. `with_host`: it ran until the host was restarted."""
    rule = container.spec.restart
    if container.stopped:
        return False
    if rule.name == ON_FAILURE and not with_host:
        return container.exit_code != 0 and (not rule.maximum or container.restart_count < rule.maximum)
    return rule.name in (ALWAYS, UNLESS_STOPPED, ON_FAILURE)


def starts_after_boot(container: LocalContainer) -> bool:
    """Whether a container that had exited before the host was restarted starts with the host."""
    return container.spec.restart.name == ALWAYS and container.stopped


def next_delay(before: float, ran: float) -> float:
    """Seconds until the restart. `before`: the last delay; `ran`: how long the container has run."""
    return FIRST_DELAY if not before or ran >= STABLE_RUN else min(MAXIMUM_DELAY, before * 2)
