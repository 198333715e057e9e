"""Checks the services that declare a quorum: their volumes must not fail over, and they should have a health check.

A *quorum* (label `swarm.quorum`) is a cluster, such as etcd, that needs a majority of its members. A failover would
give a member an older copy of its volume, so it would forget writes that it has confirmed.
"""

from collections.abc import Collection, Iterator

from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import QUORUM_LABEL
from swarm.specs.containers.health import has_check
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import is_job
from swarm.v1.types_pb2 import Service, ServiceSpec, Volume

from orchestrator.core.store import Change, Create, Snapshot, Update, kinds
from orchestrator.validation.quorums import failover_refusals


def check_quorum_has_no_failover(snapshot: Snapshot, changes: Collection[Change]) -> None:
    """Raises FailedPrecondition if the changes give a member of a quorum a volume with `failover`.

    The changes are checked together, because one deployment may both turn the failover off and add the label."""
    written = [each.object for each in changes if isinstance(each, Create | Update)]
    if not any(map(_is_failover_volume_or_quorum_member, written)):
        return
    known = set(_forbidden_failover_messages(snapshot))
    if new := [each for each in _forbidden_failover_messages(snapshot.with_changes(changes)) if each not in known]:
        raise FailedPrecondition(new[0])


def _is_failover_volume_or_quorum_member(written: object) -> bool:
    if isinstance(written, Volume):
        return written.spec.copies.HasField("failover")
    return isinstance(written, Service) and quorum_of(written.spec) is not None


def _forbidden_failover_messages(snapshot: Snapshot) -> Iterator[str]:
    services = (each.spec for each in snapshot.services if not each.removing)
    return failover_refusals(services, [each.spec for each in snapshot.table(kinds.VOLUME)])


def missing_health_check_warnings(old: ServiceSpec, new: ServiceSpec) -> Iterator[str]:
    """Warns if a member of a quorum has neither a health check nor a readiness check.

    A member that already lacked both in `old` gets the warning again only if its task spec changes."""
    if _is_member_without_check(new) and (not _is_member_without_check(old) or old.task != new.task):
        yield (
            f'service "{new.name}" has the label {QUORUM_LABEL}, but no health check. Unless its image has one, the next '
            "member can stop before this one has caught up; add a readiness check (x-readiness, --ready-cmd) that passes "
            "only in a working cluster. Unlike a health check, it restarts no member during an election"
        )


def _is_member_without_check(spec: ServiceSpec) -> bool:
    container = spec.task.container
    return bool(quorum_of(spec)) and not (is_job(spec) or has_check(container.health) or has_check(container.readiness))
