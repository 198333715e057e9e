"""The quotas of teams. Each transaction is checked as a whole, under the API's write lock, so requests cannot race past them.

Only growth is refused. A team above its quota can still update and shrink its services, and failed updates roll back.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection

from swarm.errors import FailedPrecondition
from swarm.specs.quotas import MEASURES, unlimited, usage_of
from swarm.specs.teams import name_matcher, prefixes_of, who_can
from swarm.v1.teams_pb2 import TeamSpec
from swarm.v1.types_pb2 import Service

from orchestrator.store import kinds
from orchestrator.store.changes import Change, key_of_change
from orchestrator.store.snapshot import Snapshot
from orchestrator.store.update_status import is_automatic_rollback


def check_quotas(before: Snapshot, changes: Collection[Change]) -> None:
    """Raises FailedPrecondition."""
    written = sorted({id_ for kind, id_ in map(key_of_change, changes) if kind is kinds.SERVICE})
    if not (written and (teams := before.teams)):
        return
    after = before.with_changes(changes)
    growths: dict[str, Counter[str]] = {}
    for id_ in written:
        old, new = before.services.get(id_), after.services.get(id_)
        if new is None or (team := teams.owner_of(new.spec.name)) is None:
            continue
        if old is not None and old.revision_id != new.revision_id and is_automatic_rollback(new):
            continue
        growth = _usage(after, new)
        growth.subtract(_usage(before, old) if old else ())
        _check_limits(team.spec, new, growth)
        growths.setdefault(team.id, Counter()).update(growth)
    for team_id, growth in growths.items():
        _check_sums(after, teams[team_id].spec, growth)


def _usage(snapshot: Snapshot, service: Service) -> Counter[str]:
    return usage_of(service, len(snapshot.nodes), snapshot.specs_of(service)[-1].task)


def _check_limits(team: TeamSpec, service: Service, growth: Counter[str]) -> None:
    for field, measure in MEASURES.items():
        if getattr(team.quota, field) and growth[unlimited(field)] > 0:
            raise FailedPrecondition(
                f'service "{service.spec.name}" needs a limit, because team {team.name} has a quota for {measure.noun}; '
                f"set --limit-{measure.flag}, or deploy.resources.limits in a Compose file"
            )


def _check_sums(snapshot: Snapshot, team: TeamSpec, growth: Counter[str]) -> None:
    grown = [field for field in MEASURES if getattr(team.quota, field) and growth[field] > 0]
    if not grown:
        return
    owns = name_matcher(prefixes_of(team))
    used = sum((_usage(snapshot, each) for each in snapshot.services if owns(each.spec.name)), Counter[str]())
    for field in grown:
        if used[field] > (quota := getattr(team.quota, field)):
            noun, flag, show = MEASURES[field]
            needed = show(used[field])
            raise FailedPrecondition(
                f"the quota of team {team.name} for {noun} is {show(quota)}, and its services would take {needed}; "
                f"use less, or {who_can(team.name, f'--quota-{flag} {needed}')}"
            )
