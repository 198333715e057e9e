"""Checks the quotas and limits of teams.

Each transaction is checked as a whole, under the API's write lock, so requests cannot race past the check. Only growth
is refused. A team above its quota can still update and shrink its services, and failed updates roll back.

The usage of cloned stacks never blocks a deployment of *production*, which is everything that is not a clone. *Previews*,
the clones that run a Git branch, may use the quota that production leaves free. *Rehearsals*, the clones that try a
deployment in advance, have a separate allowance of `REHEARSAL_ROOM` times the quota.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator
from enum import Enum, auto
from typing import Any

from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.basics.names import CLONE_LABEL
from swarm.specs.containers.log_drivers import file_limit
from swarm.specs.services import check_service_spec
from swarm.specs.teams.limits import LIMITS, limits_of, quota_of, task_limits
from swarm.specs.teams.ownership import name_matcher, prefixes_of
from swarm.specs.teams.quotas import MEASURES, unlimited, usage_of
from swarm.v1.teams_pb2 import Quota, TeamSpec, TeamUsage
from swarm.v1.types_pb2 import Service, ServiceSpec

from orchestrator.core.queries.clones import find_owning_clone
from orchestrator.core.queries.pods import pod_of
from orchestrator.core.queries.update_status import is_automatic_rollback
from orchestrator.core.store import Kind, kinds
from orchestrator.core.store.changes import Change, key_of_change
from orchestrator.core.store.snapshot import Snapshot
from orchestrator.core.teams.obstacles import Obstacle, describe_with_advice

REHEARSAL_ROOM = 3  # times the quota, because a clone also has the jobs of its checks
_FILES: tuple[Kind[Any], ...] = (kinds.SECRET, kinds.CONFIG)
_LIMIT_ADVICE = {"pids": "set a lower --limit-pids", "log_bytes": "lower the log options max-size or max-file"}


class _QuotaCategory(Enum):
    PRODUCTION = auto()
    PREVIEW = auto()
    REHEARSAL = auto()


def _quota_category_of(snapshot: Snapshot, name: str) -> _QuotaCategory:
    clone = find_owning_clone(snapshot, name)
    if clone is None:
        return _QuotaCategory.PRODUCTION
    return _QuotaCategory.REHEARSAL if clone.copy.rehearsal_id else _QuotaCategory.PREVIEW


def check_quotas(before: Snapshot, changes: Collection[Change]) -> None:
    """Raises FailedPrecondition if the changes break a team's quotas or limits."""
    written = [(kind, id_) for kind, id_ in map(key_of_change, changes) if kind is kinds.SERVICE or kind in _FILES]
    if not (written and before.teams):
        return
    after = before.with_changes(changes)
    pods = [pod for _, id_ in written if (pod := pod_of(after, id_))]
    written += [(kinds.SERVICE, each.id) for pod in pods for each in pod.sidecars]  # they grow with their main service
    problems: list[str] = []
    growths: dict[tuple[str, _QuotaCategory], Counter[str]] = defaultdict(Counter)
    for kind, id_ in dict.fromkeys(written):
        old, new = before.get(kind, id_), after.get(kind, id_)
        if new is None or (team := before.teams.owner_of(new.spec.name)) is None:
            continue
        total = growths[team.id, _quota_category_of(after, new.spec.name)]
        if kind in _FILES:
            replaced = before.table(kind).by_name(new.spec.name)
            total["file_bytes"] += len(new.spec.data) - (len(replaced.spec.data) if replaced else 0)
        elif old is None or old.revision_id == new.revision_id or not is_automatic_rollback(new):
            growth = _usage_of_service(after, new)
            growth.subtract(_usage_of_service(before, old) if old else ())
            total.update(growth)
            found = (
                *_obstacles_for_missing_resource_limits(team.spec, new, growth),
                *_obstacles_for_excessive_pids_or_logs(after, team.spec, old or Service(), new),
            )
            problems += (describe_with_advice(team.spec, each) for each in found)
    for (team_id, use), growth in growths.items():
        spec = before.teams[team_id].spec
        problems += (
            describe_with_advice(spec, each)
            for each in _obstacles_for_exceeded_quotas(after, spec, use, growth, unstored=Counter())
        )
    if problems:
        raise FailedPrecondition("\n".join(problems))


def predict_quota_obstacles(
    snapshot: Snapshot,
    team: TeamSpec,
    services: Iterable[ServiceSpec],
    files: Iterable[tuple[Kind[Any], str, int]] = (),
) -> Iterator[Obstacle]:
    """Yields each quota or limit of the team that these services and files would exceed.

    A request that is refused for missing rights never reaches `check_quotas`. With this function, its error can name the
    exceeded quotas too. `files` has the kind, name and size of each secret and config."""
    total, use = Counter[str](), _QuotaCategory.PRODUCTION
    for kind, name, size in files:
        replaced = snapshot.table(kind).by_name(name)
        total["file_bytes"] += size - (len(replaced.spec.data) if replaced else 0)
    for spec in services:
        try:
            check_service_spec(spec)
        except InvalidArgument:
            continue  # its numbers may mean nothing
        use = _quota_category_of(snapshot, spec.name)
        if use is _QuotaCategory.PRODUCTION and CLONE_LABEL in spec.labels:  # a new preview is not stored yet
            use = _QuotaCategory.PREVIEW
        old = snapshot.services.by_name(spec.name)
        new = Service(id=old.id if old else "", spec=spec)
        growth = _usage_of_service(snapshot, new)
        growth.subtract(_usage_of_service(snapshot, old) if old else ())
        total.update(growth)
        yield from _obstacles_for_missing_resource_limits(team, new, growth)
        yield from _obstacles_for_excessive_pids_or_logs(snapshot, team, old or Service(), new)
    yield from _obstacles_for_exceeded_quotas(snapshot, team, use, total, unstored=total)


def team_usage(snapshot: Snapshot, team: TeamSpec) -> TeamUsage:
    used, cluster = _usage_of_team(snapshot, team, _QuotaCategory.PREVIEW), snapshot.cluster
    return TeamUsage(
        name=team.name,
        used=Quota(**{field: used[field] for field in MEASURES}),
        quota=quota_of(cluster, team),
        limits=limits_of(cluster, team),
        egress=task_limits(cluster, team).egress,
    )


def _usage_of_service(snapshot: Snapshot, service: Service) -> Counter[str]:
    pod = pod_of(snapshot, service.id)
    return usage_of(service, len(snapshot.nodes), snapshot.specs_of(service)[-1].task, pod.main if pod else None)


def _usage_of_team(snapshot: Snapshot, team: TeamSpec, use: _QuotaCategory) -> Counter[str]:
    """How much of its quotas the team uses in the category `use`. The usage for PREVIEW includes that of PRODUCTION.

    Earlier versions of secrets and configs are left out, because members cannot remove them."""
    owns, counted = (
        name_matcher(prefixes_of(team)),
        {use, _QuotaCategory.PRODUCTION} if use is _QuotaCategory.PREVIEW else {use},
    )

    def counts(name: str) -> bool:
        return bool(owns(name)) and _quota_category_of(snapshot, name) in counted

    used = sum(
        (_usage_of_service(snapshot, each) for each in snapshot.services if counts(each.spec.name)), Counter[str]()
    )
    for kind in _FILES:
        table = snapshot.table(kind)
        current = (each for each in table if counts(each.spec.name) and not table.is_outdated(each))
        used["file_bytes"] += sum(len(each.spec.data) for each in current)
    return used


def _obstacles_for_missing_resource_limits(
    team: TeamSpec, service: Service, growth: Counter[str]
) -> Iterator[Obstacle]:
    for field, measure in MEASURES.items():
        if getattr(team.quota, field) and growth[unlimited(field)] > 0:
            yield Obstacle(
                f'service "{service.spec.name}" needs a limit, because team {team.name} has a quota for {measure.noun}',
                f"set --limit-{measure.flag}, or deploy.resources.limits in a Compose file",
            )


def _obstacles_for_excessive_pids_or_logs(
    snapshot: Snapshot, team: TeamSpec, old: Service, new: Service
) -> Iterator[Obstacle]:
    limits, had = limits_of(snapshot.cluster, team), _requested_pids_and_log_limits(old.spec)
    for spec in snapshot.specs_of(new):
        for field, asked in _requested_pids_and_log_limits(spec).items():
            limit = getattr(limits, field)
            if limit and asked > max(limit, had[field]):
                noun, flag, show = LIMITS[field]
                yield Obstacle(
                    f'service "{spec.name}" asks for {show(asked)}, but the limit of team {team.name} for the {noun} is '
                    f"{show(limit)}",
                    _LIMIT_ADVICE[field],
                    f"--limit-{flag} {show(asked)}",
                )


def _requested_pids_and_log_limits(spec: ServiceSpec) -> dict[str, int]:
    """The limits that the spec asks for, by the fields of `TeamLimits`."""
    return {"pids": spec.task.limits.pids, "log_bytes": file_limit(spec.task.log)}


def _obstacles_for_exceeded_quotas(
    snapshot: Snapshot, team: TeamSpec, use: _QuotaCategory, growth: Counter[str], unstored: Counter[str]
) -> Iterator[Obstacle]:
    """Yields an obstacle for each quota that `growth` would exceed.

    `unstored` is the part of `growth` that `snapshot` does not contain yet, so it is added to the team's usage."""
    quota = quota_of(snapshot.cluster, team)
    grown = [field for field in MEASURES if getattr(quota, field) and growth[field] > 0]
    used = _usage_of_team(snapshot, team, use) if grown else Counter[str]()
    for field in grown:
        needed, allowed = used[field] + unstored[field], getattr(quota, field)
        if use is _QuotaCategory.REHEARSAL:
            needed = math.ceil(needed / REHEARSAL_ROOM)
        if needed > allowed:
            noun, flag, show = MEASURES[field]
            problem = (
                f"the quota of team {team.name} for {noun} is {show(allowed)}, but the team would need {show(needed)}"
            )
            yield Obstacle(problem, "use less", f"--quota-{flag} {show(needed)}")
