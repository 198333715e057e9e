"""Checks the quotas of teams for old entries of the Raft log, up to feature level (format version) 6.

The versions of this program that wrote these entries checked quotas only while applying an entry. Replaying such an entry
must give the same result on every manager, so never change these checks, even to fix a bug, and do not share their
calculations with other modules. `services.quotas` has the current checks, which the leader runs before it proposes an entry.
"""

from collections import Counter
from collections.abc import Iterable

from swarm.basics.errors import FailedPrecondition
from swarm.specs.teams.ownership import name_matcher, prefixes_of
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import kinds
from orchestrator.core.store.changes import Change, key_of_change
from orchestrator.core.store.snapshot import Snapshot

_RESOURCES = ("memory_bytes", "nano_cpus")
_ROLLBACKS = (
    types.UPDATE_STATE_ROLLBACK_STARTED,
    types.UPDATE_STATE_ROLLBACK_PAUSED,
    types.UPDATE_STATE_ROLLBACK_COMPLETED,
)


def check_level6_quotas(before: Snapshot, after: Snapshot, changes: Iterable[Change]) -> None:
    """Raises FailedPrecondition if a service that the changes write breaks its team's quota.

    `changes` lead from `before` to `after`."""
    if not after.teams:
        return
    growths: dict[str, Counter[str]] = {}
    for id_ in sorted({id_ for kind, id_ in map(key_of_change, changes) if kind is kinds.SERVICE}):
        old, new = before.services.get(id_), after.services.get(id_)
        if new is None or (team := after.teams.owner_of(new.spec.name)) is None or _is_automatic_rollback(old, new):
            continue
        growth = _quota_usage(after, new)
        growth.subtract(_quota_usage(before, old) if old else ())
        if any(getattr(team.spec.quota, field) and growth[f"no {field}"] > 0 for field in _RESOURCES):
            raise FailedPrecondition(f'service "{new.spec.name}" needs a limit, because its team has a quota')
        growths.setdefault(team.id, Counter()).update(growth)
    for team_id, growth in growths.items():
        spec = after.teams[team_id].spec
        if grown := [field for field in ("replicas", *_RESOURCES) if getattr(spec.quota, field) and growth[field] > 0]:
            owns = name_matcher(prefixes_of(spec))
            used = sum((_quota_usage(after, each) for each in after.services if owns(each.spec.name)), Counter[str]())
            if any(used[field] > getattr(spec.quota, field) for field in grown):
                raise FailedPrecondition(
                    f"the services of team {spec.name} would exceed its quota; lower their limits or replicas"
                )


def _is_automatic_rollback(old: types.Service | None, new: types.Service) -> bool:
    status = new.update_status
    is_requested = bool(new.previous_revision_id) or status.message.partition(":")[0].endswith(" on request")
    return old is not None and old.revision_id != new.revision_id and status.state in _ROLLBACKS and not is_requested


def _quota_usage(snapshot: Snapshot, service: types.Service) -> Counter[str]:
    spec, usage = service.spec, Counter[str]()
    if service.removing:
        return usage
    counts = {
        "replicated": spec.mode.replicated.replicas,
        "replicated_job": spec.mode.replicated_job.total_completions,
    }
    replicas = counts.get(spec.mode.WhichOneof("mode") or "", len(snapshot.nodes))
    replicas = min(replicas, spec.mode.replicated_job.max_concurrent or replicas)
    canary = snapshot.revisions.get(service.canary.revision_id) or service
    for tasks, task in ((replicas, spec.task), (service.canary.tasks, canary.spec.task)):
        usage["replicas"] += tasks
        for field in _RESOURCES:
            limit = getattr(task.limits, field)
            usage[field] += tasks * max(limit, getattr(task.reservations, field))
            usage[f"no {field}"] += 0 if limit else tasks
    return usage
