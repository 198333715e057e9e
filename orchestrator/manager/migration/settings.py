"""Gives the cluster the level and the defaults that every swarm has. Pure.

The limits of garbage would delete images and clones at once in a swarm that had none. So they wait for `CLEANUP_DELAY`, while
`CLEANUP_LABEL` holds the time at which they begin.
"""

from swarm.basics.clock import rfc3339
from swarm.rules.feature_levels import CLEANUP_DELAY, CLEANUP_LABEL, OLDEST, cleanup_begins_at
from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.identity.named_proxies import resolve_proxy_host_names
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds

_SAME_DEFAULTS = 11  # from this feature level on, `ClusterSpec.defaults_level` means nothing
_LIMITED_GARBAGE = 9  # the `defaults_level` that brought the limits


def add_defaults(spec: ClusterSpec, *, has_teams: bool) -> None:
    """Turns on the settings that no user has chosen. Limits would cut the running tasks of teams off from their networks."""
    if not spec.HasField("safe_updates"):
        spec.safe_updates = True
    if not spec.HasField("patch_layers"):
        spec.patch_layers = True
    if not spec.HasField("team_limits") and not has_teams:
        spec.team_limits = True


def migrate_cluster(snapshot: Snapshot, now: float) -> list[Change]:
    """Brings the cluster's settings to the oldest supported level.

    `now` is the wall-clock time. A delay begins again if it ran out while the swarm was back on a release without it."""
    cluster = copy_of(require_cluster(snapshot))
    lacks_limits = cluster.feature_level < _SAME_DEFAULTS and cluster.spec.defaults_level < _LIMITED_GARBAGE
    cluster.feature_level = max(OLDEST, cluster.feature_level)
    resolve_proxy_host_names(cluster, snapshot.nodes)
    add_defaults(cluster.spec, has_teams=bool(snapshot.table(kinds.TEAM)))
    if lacks_limits and cleanup_begins_at(cluster) <= now:
        cluster.spec.labels[CLEANUP_LABEL] = rfc3339(int(now + CLEANUP_DELAY), 0)
    return [Update(cluster)] if cluster != snapshot.cluster else []


def begin_cleanup(snapshot: Snapshot, now: float) -> list[Change]:
    """Ends the delay if its time has come."""
    cluster = copy_of(require_cluster(snapshot))
    if cleanup_begins_at(cluster) <= now:
        cluster.spec.labels.pop(CLEANUP_LABEL, None)
    return [Update(cluster)] if cluster != snapshot.cluster else []
