"""The two routes to this version, and the refusals of all others. Pure.

A rolling upgrade starts at the feature level `OLDEST`. From every level, the operator can instead stop the daemons on all
hosts, install this version, and start them. A worker that missed the upgrade only needs the package.
"""

from swarm.basics.errors import FailedPrecondition
from swarm.rules.feature_levels import OLDEST
from swarm.v1.types_pb2 import NodeDescription

PREVIOUS_RELEASE = "27.108.183135 (commit 8acb78fb)"  # its feature level is `OLDEST`
# The manager outlives swarmd, and holds a lock on its pid file until it has exited.
_PID_FILE = "/run/swarm/manager.pid"
STOP_DAEMONS = (
    f'`systemctl stop swarmd`, on a manager also `flock --nonblock {_PID_FILE} true || kill "$(cat {_PID_FILE})"`, '
    f"and then `flock {_PID_FILE} true` to wait for its exit"
)
ROUTES = (
    f"This version works only with feature level {OLDEST} or higher. Upgrade to {PREVIOUS_RELEASE} first, and run "
    f"`swarmctl swarm upgrade --finish`. Or stop the daemons on all hosts before you install this version: {STOP_DAEMONS}"
)


def refusal(reason: str) -> FailedPrecondition:
    """The error for any other route. `reason` says what is too old."""
    return FailedPrecondition(f"nothing was changed, because {reason}. {ROUTES}")


def check_swarm(level: int) -> None:
    """Raises FailedPrecondition if a swarm with this `Cluster.feature_level` is too old for this version."""
    if level < OLDEST:
        raise refusal(f"the swarm is at feature level {max(1, level)}")


def is_too_old(description: NodeDescription) -> bool:
    """Whether the managers refuse the agent. A node that has not connected yet has reported no version."""
    return bool(description.engine_version) and description.feature_level < OLDEST


def agent_refusal(subject: str) -> FailedPrecondition:
    """The error for an agent that is too old. Agents of all releases retry after it, and keep what they have."""
    return FailedPrecondition(
        f"{subject} runs a version below feature level {OLDEST}, which this swarm refuses; "
        "install the swarm's version on that host, where all data stays"
    )
