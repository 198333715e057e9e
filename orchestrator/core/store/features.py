"""Feature levels of the log. They allow upgrading one manager at a time.

A manager can read every level up to `SUPPORTED`. It writes at the cluster's level (`Cluster.feature_level`), which rises
only when all managers support a higher one. So every manager can read the whole log. If an older binary is started on a
newer log, it stops before its state can differ from that of the others.

Raise `SUPPORTED` with every change that an older manager would misread: a new kind of action or object, or a field that
changes how an entry is applied. One new level for each release is enough. Settings that users choose need no check here:
the option `known_since` of their field holds them back (`swarm.rules.feature_levels`). See docs/internals/extending.md.
"""

from __future__ import annotations

from swarm.basics.errors import FailedPrecondition, InternalError
from swarm.rules import feature_levels
from swarm.rules.feature_levels import FINISH_UPGRADE, OWN_IMAGES, STACK_RELEASES, USER_LOGINS
from swarm.v1.types_pb2 import Cluster

FIRST = 1
OTHER_KINDS = 2  # objects in `StoredObject.other`
CA_ROTATION = 2  # `CertificateAuthorityState.cross_signed_pem`
LOGINS = 4  # objects of the kinds `login` and `service_login`
ATTACHMENTS = 4  # `Node.attachments`: an older leader would give their addresses to tasks
NOTIFICATIONS = 4  # `Cluster.notifications`: an older manager would show the URL to viewers
CONTENTS = 5  # `VolumeHome.removed` and promotions of other contents than a copy: an older leader would start empty
IMAGES = OWN_IMAGES  # objects of the kind `image`
ROUTES = 5  # objects of the kind `site_certificate`
ENCRYPTION = 5  # `Network.encrypted` and `Cluster.mesh`: an older manager would send encrypted networks as plain ones
RESTORE_STOPS = 6  # `Service.restore_stop`: an older manager would keep it when a user stops the service
TEAMS = 6  # objects of the kind `team`
BUILD_INPUTS = 6  # `ImageName.last_build` and `Image.bases`
RELEASES = STACK_RELEASES  # objects of the kinds `stack`, `release` and `release_file`, and `JobRun.skipped`
USERS = USER_LOGINS  # objects of the kinds `user`, `credential` and `provider`
TRUST = 6  # objects of the kinds `trust-rule` and `verified_image`
AUDIT = 6  # `Command.actor` and `Command.audit`
MONITORING = 6  # `Cluster.monitoring`: an older manager would show the token to viewers
PLUGINS = 6  # objects of the kind `plugin`
LOG_ARCHIVES = 6  # of nodes: older agents keep no logs of removed tasks
UPDATE_CAUSES = 7  # `UpdateStatus.cause`: an older leader would keep it when it writes another status
LOG_SEARCH = 7  # agents filter logs by `TaskLogsRequest.grep`
LAST_LOGINS = 7  # `Credential.used_at`
STATUS_CAUSES = 7  # the same for the causes that managers write into the statuses of tasks and nodes
PARALLEL_RELEASES = 7  # an older leader carries out only the newest release of a stack
LEADER_CHECKS_QUOTAS = 7  # applying an entry does not check them
EXPENDABLE_IMAGES = 7  # `Image.expendable`: an older leader would keep it when a user names the image
TEAM_NOTIFICATIONS = 7  # `Team.notifications`: an older manager would show the URL to viewers and members
AGE_KEYS = 7  # `Team.age_key` and `Cluster.age_key`: an older manager would show them to viewers
TEAM_LIMITS = 7  # of nodes: an older agent ignores `Task.team_limits`
SOURCES = 7  # objects of the kind `source`
FLOATING_ADDRESSES = 7  # of nodes: an older agent runs no keepalived
CONSTRAINED_TASKS = 8  # a task stays if it meets new constraints: an older leader would replace it later
REMEDIES = 9  # `TaskStatus.remedy`: an older leader would keep it when it writes another status
ATTACHMENT_ERRORS = 9  # `ContainerAttachment.error_kind`
QUIET_RELAYS = 9  # older managers expect four heartbeats a second from each other
CORRECTED_TIMES = 10  # an update may move `Meta.created_at` back, and jobs have `ScheduleStatus.ran`
NAMED_PROXIES = 10  # `Cluster.named_proxies`: an older manager would select proxies by their present names
GIVEN_VOLUMES = 10  # `Node.given`: an older leader would not keep it up to date
VOLUME_ROOM = 10  # `NodeDescription.volume_room`
MOVES = 10  # `NodeStatus.moved_at`
SHORT_GRACE = 10  # `Task.has_short_grace`
GRACEFUL_MOVES = 10  # `VolumeHome.keeps_lease`; as a default: `VolumeHome.stopping_first`
RECOVERED_ROUTES = 10  # `Rehearsal.recovered_routes`
SUPPORTED = feature_levels.SUPPORTED


class NewerVersion(InternalError):
    """A newer version of this program wrote the log or a snapshot."""


def level_of(cluster: Cluster | None) -> int:
    """The feature level at which the managers write."""
    return max(feature_levels.OLDEST, cluster.feature_level if cluster is not None else 0)


def writes_causes(cluster: Cluster | None) -> bool:
    """Whether the managers write causes into statuses. Until then `swarm.rules.task_causes` translates their sentences."""
    return level_of(cluster) >= STATUS_CAUSES


def check_readable(schema: int, what: str) -> None:
    """Raises NewerVersion if `what` was written at a level that this program does not know."""
    if schema > SUPPORTED:
        raise NewerVersion(f"{what} has schema {schema}, this manager knows up to {SUPPORTED}; update it")


def check_writable(since: int, level: int, what: str) -> None:
    """Raises FailedPrecondition if `what` needs the level `since` and the managers write at a lower `level`."""
    if since > level:
        raise FailedPrecondition(
            f"{what} cannot be written yet: it needs feature level {since}, and the swarm is at {level}; {FINISH_UPGRADE}"
        )


def check_cluster(cluster: Cluster | None) -> None:
    """Raises NewerVersion if the cluster's feature level is higher than this program supports."""
    if cluster is not None and cluster.feature_level > SUPPORTED:
        raise NewerVersion(
            f"the swarm is at feature level {cluster.feature_level}, this manager supports up to {SUPPORTED}; update it"
        )
