"""A *feature level* is a version of the format of the Raft log. Feature levels allow upgrading one manager at a time.

A manager can read every level up to `SUPPORTED`. It writes at the cluster's level (`Cluster.feature_level`), which rises
only when all managers support a higher one. So every manager can read the whole log. If an older binary is started on a
newer log, it stops before its state can differ from that of the others.

Raise `SUPPORTED` with every change that an older manager would misread: a new kind of action or object, or a field that
changes how an entry is applied. One new level for each release is enough. Settings that users choose need no check here:
the protobuf option `known_since` gives the level below which a field is refused (`swarm.rules.feature_levels`).
See docs/internals/extending.md.
"""

from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.rules.feature_levels import FINISH_UPGRADE, OLDEST, SUPPORTED
from swarm.v1.types_pb2 import Cluster

# An entry of an old log is applied as the release that wrote it did.
LEADER_CHECKS_QUOTAS = 7  # before this level, applying an entry checked them
CORRECTED_TIMES = 10  # from this level on, an update may move `Meta.created_at` back


class NewerVersion(InternalError):
    """A newer version of this program wrote the log or a Raft snapshot."""


def write_level_of(cluster: Cluster | None) -> int:
    """The feature level at which the managers write."""
    return max(OLDEST, cluster.feature_level if cluster is not None else 0)


def stored_level(cluster: Cluster | None) -> int:
    """The feature level of the stored objects. It may be below `write_level_of` until the leader has migrated them."""
    return max(1, cluster.feature_level if cluster is not None else 0)


def check_level_is_readable(schema: int, what: str) -> None:
    """Raises NewerVersion if `what` was written at a level that this program does not know."""
    if schema > SUPPORTED:
        raise NewerVersion(
            f"cannot read {what}, which has feature level {schema}: this manager is too old and supports up to {SUPPORTED}; "
            "update it to a newer release"
        )


def check_level_is_writable(since: int, level: int, what: str) -> None:
    """Raises FailedPrecondition if `what` needs the level `since` and the managers write at a lower `level`."""
    if since > level:
        raise FailedPrecondition(
            f"{what} cannot be written yet: it needs feature level {since}, and the swarm is at {level}; {FINISH_UPGRADE}"
        )


def check_cluster_level_is_supported(cluster: Cluster | None) -> None:
    """Raises NewerVersion if the cluster's feature level is higher than this program supports."""
    if cluster is not None and cluster.feature_level > SUPPORTED:
        raise NewerVersion(
            f"the swarm is at feature level {cluster.feature_level}, but this manager is too old "
            f"and supports up to {SUPPORTED}; update it to a newer release"
        )
