"""Checks what team members write. `check_changes` gets each of their transactions, and each step of their stack deployments.

The checks read the spec that would be stored, so it does not matter which command or rollback made it. They read the
whole spec, not only the difference. Otherwise a member could change the command of a service, and so use a bind mount that an
administrator has added.

An *obstacle* is one reason why a member may not write a spec. The checks raise PermissionDenied with these reasons.
"""

from collections.abc import Collection, Iterable, Iterator
from itertools import chain
from typing import Any

from swarm.basics.errors import PermissionDenied
from swarm.specs.https.closed import open_routes, with_routes
from swarm.specs.teams.ownership import prefixes_of
from swarm.v1 import types_pb2 as types
from swarm.v1.inside_pb2 import Opening
from swarm.v1.stacks_pb2 import ReleasePolicy, Stack
from swarm.v1.teams_pb2 import TeamSpec

from orchestrator.core.store import Change, Kind, Snapshot, copy_of, kinds
from orchestrator.core.store.changes import key_of_change
from orchestrator.core.teams.images import image_name_obstacles
from orchestrator.core.teams.obstacles import Obstacle, raise_if_obstacles, with_subject
from orchestrator.core.teams.references import ReferenceChecker
from orchestrator.core.teams.settings import check_settings, obstacles_in_settings
from orchestrator.core.teams.visibility import OWNED_BY_NAME

_KINDS_WITH_CHECKED_SPECS: Collection[Kind[Any]] = (
    kinds.SERVICE,
    kinds.NETWORK,
    kinds.VOLUME,
    kinds.VOLUME_PATTERN,
    kinds.SECRET,
    kinds.CONFIG,
)


def require_team_specs(snapshot: Snapshot, names: Collection[str]) -> list[TeamSpec]:
    """The specs of the named teams. Raises PermissionDenied if none of these teams exists."""
    if found := snapshot.teams.specs_of_teams(names):
        return found
    raise PermissionDenied(
        "you are not allowed to deploy in any team; an administrator can change that with `swarmctl user update`"
    )


def require_owning_team(snapshot: Snapshot, teams: Collection[str], noun: str, name: str) -> TeamSpec:
    """The team that owns the name. Raises PermissionDenied unless it is one of `teams`, in which the caller may deploy."""
    owner = snapshot.teams.owner_of(name)
    if owner is not None and owner.spec.name in teams:
        return owner.spec
    raise PermissionDenied(str(_not_owned_obstacle(snapshot, teams, noun, name)))


def _not_owned_obstacle(snapshot: Snapshot, teams: Collection[str], noun: str, name: str) -> Obstacle:
    starts = " or ".join(f"{prefix}-" for team in require_team_specs(snapshot, teams) for prefix in prefixes_of(team))
    return Obstacle(f'{noun} "{name[:80]}" belongs to no team in which you may deploy', f"begin its name with {starts}")


def check_changes(before: Snapshot, changes: Collection[Change], teams: Collection[str]) -> None:
    """Raises PermissionDenied unless the teams own each changed object, and may deploy its new spec."""
    after = before.with_changes(changes)
    for kind, id_ in dict.fromkeys(map(key_of_change, changes)):
        old, new = before.get(kind, id_), after.get(kind, id_)
        if kind is kinds.IMAGE:
            continue  # the names were checked in the request, and resolving a tag may publish a manager's local image
        if _changes_only_closed_routes(old, new):
            continue
        if kind is kinds.SERVICE_LOGINS:
            require_owning_team(after, teams, "service", after.services[id_].spec.name)
        elif kind not in OWNED_BY_NAME:
            raise PermissionDenied(f"only administrators may change a {kind.name}")
        elif new or old:
            require_owning_team(after, teams, kind.name, OWNED_BY_NAME[kind](new or old))
            for spec in _specs_to_check(after, kind, old, new):
                check_spec(after, teams, kind, spec)


def _changes_only_closed_routes(old: Any, new: Any) -> bool:
    """Whether the change only adds or removes closed routes, which members may do even in the objects of other owners.

    A *closed route* blocks a URL path whose route with access rules was removed, so that the path does not become public.
    A change of the team's routes may add or remove one in another owner's service, or in a clone of a stack."""

    def without_closed_routes(obj: Any) -> Any:
        made = copy_of(obj)
        if isinstance(made, Stack):
            made.copy.ClearField("unrouted")
        else:
            made.spec.CopyFrom(with_routes(obj.spec, open_routes(obj.spec)))
            made.ClearField("edits")
        return made

    if isinstance(old, Stack) and new is not None:
        return bool(old.copy != new.copy and without_closed_routes(old) == without_closed_routes(new))
    return (
        isinstance(old, types.Service)
        and new is not None
        and old.spec != new.spec
        and without_closed_routes(old) == without_closed_routes(new)
    )


def _specs_to_check(snapshot: Snapshot, kind: Kind[Any], old: Any, new: Any) -> Iterable[Any]:
    """The specs that a change introduces, and that the team's rules must allow.

    Stopping or removing a service introduces no spec, so members may do that even if they could not create it. A
    revision (an earlier or later version of a service's spec) is checked when a service begins to use it."""
    if new is None or kind not in _KINDS_WITH_CHECKED_SPECS:
        return ()
    if kind is not kinds.SERVICE:
        return () if old is not None and old.spec == new.spec else [new.spec]
    is_same = old is not None and (old.spec, old.revision_id, old.canary) == (new.spec, new.revision_id, new.canary)
    return () if is_same and new.stopped >= old.stopped else snapshot.specs_of(new)


def check_spec(snapshot: Snapshot, teams: Collection[str], kind: Kind[Any], spec: Any) -> None:
    """Raises PermissionDenied unless one of the teams owns the spec and may deploy it.

    The spec may name objects by id or by name, and these objects need not exist yet."""
    team = require_owning_team(snapshot, teams, kind.name, spec.name)
    raise_if_obstacles(team, spec_obstacles(snapshot, team, kind, spec))


def stack_obstacles(
    snapshot: Snapshot,
    teams: Collection[str],
    name: str,
    specs: Iterable[tuple[Kind[Any], Any]],
    built: Iterable[str] = (),
) -> tuple[TeamSpec, list[Obstacle]]:
    """Returns the team that would deploy the stack `name`, and all reasons why that team may not deploy these specs.

    The team is the stack's owner if that is one of `teams`. Otherwise it is the first of `teams`, and the stack's name is
    the first obstacle. `built` are the names of the images that the deployment builds."""
    owner = snapshot.teams.owner_of(name)
    is_own = owner is not None and owner.spec.name in teams
    team = owner.spec if owner is not None and is_own else require_team_specs(snapshot, teams)[0]
    found = [each for kind, spec in specs for each in spec_obstacles(snapshot, team, kind, spec)]
    found += (each for image in built for each in image_name_obstacles(snapshot, team, image))
    if not is_own:  # another name for the stack also changes the names that begin with it
        found = [each for each in found if each.name != name and not each.name.startswith(f"{name}_")]
        found.insert(0, _not_owned_obstacle(snapshot, teams, "stack", name))
    return team, found


def check_may_enter_task(snapshot: Snapshot, teams: Collection[str], task: types.Task, opening: Opening) -> None:
    """Raises PermissionDenied unless a member of these teams may open this session in the task, for example `exec`.

    A command in a task has the task's privileges, so members may enter only tasks that they could have started."""
    team = require_owning_team(snapshot, teams, "service", task.service_name)
    check_settings(team, opening)
    spec = (snapshot.revisions.get(task.revision_id) or types.ServiceRevision()).spec
    raise_if_obstacles(
        team, with_subject(f'service "{task.service_name}"', _obstacles_to_entering_task(snapshot, team, spec))
    )


def check_may_run_release_checks(snapshot: Snapshot, team: TeamSpec, stack: str, policy: ReleasePolicy) -> None:
    """Raises PermissionDenied if a release check names an existing service in which the team may not run `exec`.

    A *release check* is a command that tests a new version of a stack in a clone, so it needs the rights of `exec`. The
    stack stores it, so it may also run later, when an administrator deploys."""
    for check in policy.checks:
        if service := snapshot.services.by_name(f"{stack}_{check.service}"):
            subject = f'x-release.checks: the running service "{service.spec.name}"'
            raise_if_obstacles(team, with_subject(subject, _obstacles_to_entering_task(snapshot, team, service.spec)))


def _obstacles_to_entering_task(snapshot: Snapshot, team: TeamSpec, spec: types.ServiceSpec) -> Iterator[Obstacle]:
    return chain(
        obstacles_in_settings(team, spec.task, "task."), ReferenceChecker(snapshot, team).obstacles_in_task(spec)
    )


def spec_obstacles(snapshot: Snapshot, team: TeamSpec, kind: Kind[Any], spec: Any) -> Iterator[Obstacle]:
    references = ReferenceChecker(snapshot, team)
    found = [*obstacles_in_settings(team, spec), *references.obstacles_in_labels(spec.labels)]
    if kind is kinds.SERVICE:
        found += references.obstacles_in_service(spec)
    elif kind in (kinds.VOLUME, kinds.VOLUME_PATTERN):
        found += references.obstacles_in_volume(spec)
    yield from references.obstacles_in_name(kind.name, spec.name)
    yield from with_subject(f'{kind.name} "{spec.name[:80]}"', found)
