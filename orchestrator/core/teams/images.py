"""Which images a team owns, and which it may use.

A team may use its own images and those of nobody. Registries for which the swarm has a login are closed, because nodes
would pull with that login, or have the image already.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import product
from weakref import WeakKeyDictionary

from swarm.basics.names import STACK_LABEL, UNNAMED_IMAGE
from swarm.images.rights import may_use_name, parse_repository, repository_of
from swarm.specs.images.references import parse_image_reference
from swarm.specs.images.registries import PUBLIC_REGISTRY
from swarm.specs.teams.ownership import SEPARATORS, Allowance, name_matcher, prefixes_of
from swarm.v1.teams_pb2 import ImageRights, TeamSpec

from orchestrator.core.images import catalog
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.tables import ServiceTable
from orchestrator.core.teams.obstacles import Obstacle, refusal

# Each container of a deployment asks for the rights in the same snapshot.
_STACK_MATCHERS: WeakKeyDictionary[ServiceTable, Callable[[str], object]] = WeakKeyDictionary()


def owns_image(snapshot: Snapshot, team: TeamSpec, reference: str) -> bool:
    """Raises InvalidArgument."""
    registry = _default_registry(snapshot)
    return f"{repository_of(reference, registry)}/".startswith(tuple(_own_names(team, registry)))


def image_owner(snapshot: Snapshot, teams: Sequence[TeamSpec], reference: str) -> TeamSpec:
    """The one of `teams` that may give an image this name. Raises PermissionDenied, InvalidArgument."""
    for team in teams:
        if owns_image(snapshot, team, reference):
            return team
    raise refusal(teams[0], list(foreign_image_name(snapshot, teams[0], reference)))


def foreign_image_name(snapshot: Snapshot, team: TeamSpec, reference: str) -> Iterator[Obstacle]:
    """Nothing if the team may give an image this name. Raises InvalidArgument."""
    if owns_image(snapshot, team, reference):
        return
    is_free = not any(owns_image(snapshot, other.spec, reference) for other in snapshot.teams)
    has_registry = bool(parse_image_reference(reference).domain)
    yield Obstacle(
        f'team {team.name} does not own the image name "{reference}"',
        f"begin it with {team.name}/ or {team.name}-, as in {team.name}/app",
        f"--repository-add {repository_of(reference, '')}" if has_registry and is_free else "",
        name=reference,
    )


def image_rights(snapshot: Snapshot, teams: Sequence[TeamSpec], digests: Collection[str] | None = None) -> ImageRights:
    """What `teams` may use together. With `digests`, it decides only about those digests."""
    registry = _default_registry(snapshot)
    names = {f"{parse_repository(login.spec.name)}/": False for login in snapshot.table(kinds.LOGIN)}
    names[f"{PUBLIC_REGISTRY}/library/"] = True
    names |= {name: False for team in snapshot.teams for name in _own_names(team.spec, registry)}
    names |= {f"{repository_of(name, registry)}/": False for name in _images_of_administrators(snapshot)}
    names |= dict.fromkeys(("localhost/", f"{repository_of(UNNAMED_IMAGE, registry)}/"), False)  # the nodes' own names
    for team in teams:
        allowed = (entry.partition("=") for entry in team.allowed)
        names |= {f"{value}/": True for setting, _, value in allowed if setting == Allowance.IMAGE}
        names |= dict.fromkeys(_own_names(team, registry), True)
    rights = ImageRights(team=teams[0].name, default_registry=registry, names=names, sender=ids_of(snapshot, teams))
    if digests is None or digests:
        known = {(digest, name) for digest, name in _names_by_digest(snapshot) if digests is None or digest in digests}
        usable = {digest for digest, name in known if may_use_name(rights, name)}
        rights.closed_digests.extend(sorted({digest for digest, _ in known} - usable))
    return rights


def ids_of(snapshot: Snapshot, teams: Sequence[TeamSpec]) -> str:
    """Unlike names, ids never pass to a later team."""
    return "+".join(sorted(each.id for team in teams for each in snapshot.teams.named(team.name)))


def _default_registry(snapshot: Snapshot) -> str:
    return snapshot.cluster.spec.default_registry if snapshot.cluster else ""


def _own_names(team: TeamSpec, default_registry: str) -> Iterator[str]:
    """As in `ImageRights.names`. A bare prefix is none, or a team `python` would supply the base image of all others."""
    for prefix in prefixes_of(team):
        yield from (repository_of(f"{prefix}{each}x", default_registry).removesuffix("x") for each in SEPARATORS)
    yield from (f"{repository}/" for repository in team.repositories)


def _images_of_administrators(snapshot: Snapshot) -> Iterator[str]:
    """The swarm's images that are named after a stack of no team, as `stack deploy` names those that it builds."""
    if (is_of_stack := _STACK_MATCHERS.get(snapshot.services)) is None:
        stacks = {service.spec.labels.get(STACK_LABEL, "") for service in snapshot.services} - {""}
        is_of_stack = _STACK_MATCHERS[snapshot.services] = name_matcher(sorted(stacks))
    names = {each.name.rpartition(":")[0] for image in catalog.table(snapshot) for each in image.names}
    return (name for name in names if is_of_stack(name) and snapshot.teams.owner_of(name) is None)


def _names_by_digest(snapshot: Snapshot) -> Iterator[tuple[str, str]]:
    """Only the swarm's own images count, because anybody can write any other digest into a spec."""
    for image in catalog.table(snapshot):
        yield from product(catalog.digests_of(image), catalog.all_names(snapshot, image))
