"""The limits of a team: those that an administrator has set, and the defaults of the swarm. Pure."""

from collections.abc import Callable, Mapping
from typing import NamedTuple

from swarm.specs.teams.egress import egress_of
from swarm.specs.teams.quotas import at_least
from swarm.v1.teams_pb2 import Quota, TeamLimits, TeamSpec
from swarm.v1.types_pb2 import Cluster, TaskLimits

# They stop a leak or a loop, and leave ordinary applications alone. Volumes have none, because no size fits all.
DEFAULT_LIMITS = TeamLimits(pids=4096, log_bytes=1 << 30, build_memory_bytes=4 << 30)
DEFAULT_QUOTA = Quota(file_bytes=64 << 20)


class Limit(NamedTuple):
    noun: str
    flag: str  # after `--limit-`
    show: Callable[[int], str]


# By the fields of `TeamLimits`.
LIMITS: Mapping[str, Limit] = {
    "pids": Limit("processes of a task", "pids", str),
    "log_bytes": Limit("log of a task", "log-size", at_least),
    "build_memory_bytes": Limit("memory of a build step", "build-memory", at_least),
    "volume_bytes": Limit("size of a volume", "volume-size", at_least),
}


def has_team_limits(cluster: Cluster | None) -> bool:
    """Whether the default limits apply to every team of the swarm."""
    return cluster is not None and cluster.spec.team_limits


def limits_of(cluster: Cluster | None, team: TeamSpec) -> TeamLimits:
    limits = TeamLimits()
    if has_team_limits(cluster):
        limits.MergeFrom(DEFAULT_LIMITS)
    limits.MergeFrom(team.limits)
    return limits


def quota_of(cluster: Cluster | None, team: TeamSpec) -> Quota:
    quota = Quota()
    if has_team_limits(cluster):
        quota.MergeFrom(DEFAULT_QUOTA)
    quota.MergeFrom(team.quota)
    return quota


def task_limits(cluster: Cluster | None, team: TeamSpec) -> TaskLimits:
    """The limits of a team's tasks. Empty if nodes have nothing to enforce."""
    limits = limits_of(cluster, team)
    egress = egress_of(team, has_team_limits=has_team_limits(cluster))
    if cluster is not None and egress is not None and egress.closes_private:
        egress.proxy_addresses.extend(address for address in cluster.spec.proxy.addresses if ":" not in address)
    by_default = bool(limits.pids) and not team.limits.HasField("pids")
    return TaskLimits(pids=limits.pids, pids_by_default=by_default, volume_bytes=limits.volume_bytes, egress=egress)
