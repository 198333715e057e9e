"""Gives the cluster the level and the defaults that every swarm has. Pure.

The limits of garbage would delete images and clones at once in a swarm that had none. So they wait for `CLEANUP_DELAY`, while
`CLEANUP_LABEL` holds the time at which they begin.

Programs of level 10 still read `ClusterSpec.defaults_level`, and this version stores it only for them. It rises when the delay
ends, because they would begin to delete as soon as they saw it.
"""

from swarm.basics.clock import rfc3339
from swarm.rules.feature_levels import CLEANUP_DELAY, CLEANUP_LABEL, OLDEST, cleanup_begins_at, delays_cleanup
from swarm.v1.types_pb2 import ClusterSpec

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.identity.named_proxies import remember_names
from orchestrator.core.store import Change, Snapshot, Update, copy_of, kinds

ALL_DEFAULTS = 10  # the `defaults_level` at which programs of level 10 behave like this version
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

    `now` is the wall-clock time. A delay begins again if it ran out while the swarm was back on the previous release."""
    cluster = copy_of(require_cluster(snapshot))
    cluster.feature_level = max(OLDEST, cluster.feature_level)
    remember_names(cluster, snapshot.nodes)
    add_defaults(cluster.spec, has_teams=bool(snapshot.table(kinds.TEAM)))
    if cluster.spec.defaults_level < _LIMITED_GARBAGE and cleanup_begins_at(cluster) <= now:
        cluster.spec.labels[CLEANUP_LABEL] = rfc3339(int(now + CLEANUP_DELAY), 0)
    if not delays_cleanup(cluster):
        cluster.spec.defaults_level = ALL_DEFAULTS
    return [Update(cluster)] if cluster != snapshot.cluster else []


def begin_cleanup(snapshot: Snapshot, now: float) -> list[Change]:
    """Ends the delay if its time has come, or if a user has removed the label."""
    cluster = copy_of(require_cluster(snapshot))
    if cleanup_begins_at(cluster) <= now:
        cluster.spec.labels.pop(CLEANUP_LABEL, None)
        cluster.spec.defaults_level = ALL_DEFAULTS
    return [Update(cluster)] if cluster != snapshot.cluster else []
