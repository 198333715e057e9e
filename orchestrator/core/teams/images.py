"""Decides which images a team owns, and which it may use.

A team may use its own images, and images without an owner. An image that a deployment has built belongs to the owner of
its stack. A name or digest that a team may use is *open*, and any other is *closed*. Registries for which the swarm has
a login are closed, because nodes would pull with that login, or have the image already.

The swarm's *own* images are stored on its nodes instead of in a registry.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import product
from weakref import WeakKeyDictionary

from swarm.basics.names import STACK_LABEL, UNNAMED_IMAGE
from swarm.images.rights import may_use_name
from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import parse_image_reference, repository_of
from swarm.specs.images.registries import PUBLIC_REGISTRY, normal_prefix
from swarm.specs.teams.ownership import SEPARATORS, Allowance, name_matcher, owns_name, prefixes_of
from swarm.v1.stacks_pb2 import Stack
from swarm.v1.teams_pb2 import ImageRights, TeamSpec

from orchestrator.core.images import catalog
from orchestrator.core.images.catalog import default_registry
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.store.service_table import ServiceTable
from orchestrator.core.teams.obstacles import Obstacle, error_for_obstacles

# Each container of a deployment asks for the rights in the same snapshot.
_STACK_MATCHERS: WeakKeyDictionary[ServiceTable, Callable[[str], object]] = WeakKeyDictionary()


def owns_image(snapshot: Snapshot, team: TeamSpec, reference: str) -> bool:
    """Whether the image's name belongs to the team. Raises InvalidArgument."""
    registry = default_registry(snapshot)
    repository = parse_image_reference(reference).normalized(registry).name
    return f"{repository}/".startswith(tuple(_image_prefixes_owned_by(team, registry)))


def require_image_name_owner(snapshot: Snapshot, teams: Sequence[TeamSpec], reference: str) -> TeamSpec:
    """The team among `teams` that may give an image this name. Raises PermissionDenied, InvalidArgument."""
    for team in teams:
        if owns_image(snapshot, team, reference):
            return team
    raise error_for_obstacles(teams[0], list(image_name_obstacles(snapshot, teams[0], reference)))


def image_name_obstacles(snapshot: Snapshot, team: TeamSpec, reference: str) -> Iterator[Obstacle]:
    """Yields the reason to refuse, unless the team may give an image this name. Raises InvalidArgument."""
    if owns_image(snapshot, team, reference):
        return
    is_free = not any(owns_image(snapshot, other.spec, reference) for other in snapshot.teams)
    has_registry = bool(parse_image_reference(reference).registry)
    yield Obstacle(
        f'team {team.name} does not own the image name "{reference}"',
        f"begin it with {team.name}/ or {team.name}-, as in {team.name}/app",
        f"--repository-add {repository_of(reference)}" if has_registry and is_free else "",
        name=reference,
    )


def image_rights(snapshot: Snapshot, teams: Sequence[TeamSpec], digests: Collection[str] | None = None) -> ImageRights:
    """The image names and digests that a member of all these teams may use.

    If `digests` is given, the result is valid only for those digests: it forbids no others."""
    registry, names = default_registry(snapshot), default_image_access(snapshot)
    opened = {
        name
        for team in teams
        for name in (*allowed_image_prefixes(team.allowed), *_image_prefixes_owned_by(team, registry))
    }
    decided = (*opened, *image_prefixes_of_teams(snapshot))
    built = {name for name in built_image_prefixes(snapshot) if not (name in names or name.startswith(decided))}
    closed, hidden = (
        _closed_and_name_only_repositories(snapshot, teams, built, ImageRights(names=names)) if built else ((), ())
    )
    names |= dict.fromkeys(closed, False) | dict.fromkeys(opened, True)
    rights = ImageRights(
        team=teams[0].name, default_registry=registry, names=names, sender=joined_team_ids(snapshot, teams)
    )
    add_closed_digests(snapshot, rights, digests).names.update(dict.fromkeys(hidden, True))
    return rights


def default_image_access(snapshot: Snapshot) -> dict[str, bool]:
    """Maps prefixes of image names to whether a caller who owns nothing may use them (`ImageRights.names`).

    The images that deployments have built (`built_image_prefixes`) are not included."""
    registry = default_registry(snapshot)
    names = {normal_prefix(login.spec.name): False for login in snapshot.table(kinds.LOGIN)}
    names[f"{PUBLIC_REGISTRY}/library/"] = True
    names |= dict.fromkeys(image_prefixes_of_teams(snapshot), False)
    names |= {repository_prefix(snapshot, name): False for name in _image_names_of_teamless_stacks(snapshot)}
    return names | dict.fromkeys(("localhost/", f"{repository_of(UNNAMED_IMAGE, registry)}/"), False)  # the nodes' own


def image_prefixes_of_teams(snapshot: Snapshot) -> list[str]:
    """The prefixes of the image names that any team owns."""
    return [name for team in snapshot.teams for name in _image_prefixes_owned_by(team.spec, default_registry(snapshot))]


def allowed_image_prefixes(allowed: Iterable[str]) -> list[str]:
    """The prefixes of the image names that an administrator has allowed with `image=REPOSITORY`."""
    entries = (entry.partition("=") for entry in allowed)
    return [normal_prefix(value) for setting, _, value in entries if setting == Allowance.IMAGE]


def repository_prefix(snapshot: Snapshot, reference: str) -> str:
    """The image's repository with a trailing slash, as a key of `ImageRights.names`."""
    return f"{repository_of(reference, default_registry(snapshot))}/"


def built_image_prefixes(snapshot: Snapshot) -> set[str]:
    """The repositories of the images that deployments have built.

    Both the stacks and the swarm's own images are read, because an image may outlast its stack."""
    published = (each.name for image in catalog.table(snapshot) for each in image.names if each.last_build.inputs)
    recorded = (normal_prefix(each) for stack in snapshot.table(kinds.STACK) for each in stack.built)
    return {*recorded, *(repository_prefix(snapshot, name) for name in published)}


def _closed_and_name_only_repositories(
    snapshot: Snapshot, teams: Sequence[TeamSpec], built: set[str], otherwise: ImageRights
) -> tuple[Collection[str], Collection[str]]:
    """Returns two subsets of `built`, the repositories of the images that deployments have built.

    The first has the repositories whose built images the teams may not use, because they have neither built nor run them.
    The second is a subset of the first: the repositories from which the teams already run a registry's image, and which the
    rights `otherwise` allow. The teams may still use the names in the second set, but not the digests that were built."""
    run = {(repository_prefix(snapshot, name), in_swarm) for name, in_swarm in _images_used_by(snapshot, teams)}
    own = {normal_prefix(name) for stack in _stacks_of(snapshot, teams) for name in stack.built}
    closed = built - own - {name for name, in_swarm in run if in_swarm}
    return closed, {name for name, _ in run if name in closed and may_use_name(otherwise, name.removesuffix("/"))}


def _stacks_of(snapshot: Snapshot, teams: Sequence[TeamSpec]) -> list[Stack]:
    return [stack for stack in snapshot.table(kinds.STACK) if any(owns_name(team, stack.spec.name) for team in teams)]


def _images_used_by(snapshot: Snapshot, teams: Sequence[TeamSpec]) -> set[tuple[str, bool]]:
    """The images that the teams run or can roll back to, each with whether it is one of the swarm's own."""
    is_own = name_matcher(prefix for team in teams for prefix in prefixes_of(team))
    services = (each for each in snapshot.services if is_own(each.spec.name))
    specs = (revision.spec for each in services for revision in snapshot.revisions.of_service(each.id))
    releases = (each for stack in _stacks_of(snapshot, teams) for each in snapshot.releases.of_stack(stack.spec.name))
    found = {(each.image, each.image_in_swarm) for spec in specs for each in image_users(spec.task) if each.image}
    return found | {(image.name, image.in_swarm) for release in releases for image in release.images}


def add_closed_digests(snapshot: Snapshot, rights: ImageRights, digests: Collection[str] | None) -> ImageRights:
    """Adds each of the swarm's own images to `rights.closed_digests`, unless `rights` allow one of its names.

    Only `digests` are checked, or all images if that is None. Returns `rights`."""
    if digests is None or digests:
        known = {
            (digest, name) for digest, name in _digest_and_name_pairs(snapshot) if digests is None or digest in digests
        }
        usable = {digest for digest, name in known if may_use_name(rights, name)}
        rights.closed_digests.extend(sorted({digest for digest, _ in known} - usable))
    return rights


def joined_team_ids(snapshot: Snapshot, teams: Sequence[TeamSpec]) -> str:
    """The ids of the teams, joined into one text. Unlike names, ids never pass to a later team."""
    return "+".join(sorted(each.id for team in teams for each in snapshot.teams.named(team.name)))


def _image_prefixes_owned_by(team: TeamSpec, registry: str) -> Iterator[str]:
    """The prefixes of the team's image names, as keys of `ImageRights.names`.

    A team `python` owns `python/app` and `python-app`, but not `python` itself. Otherwise it could replace the base image
    of other teams."""
    for prefix in prefixes_of(team):
        yield from (repository_of(f"{prefix}{each}x", registry).removesuffix("x") for each in SEPARATORS)
    yield from map(normal_prefix, team.repositories)


def _image_names_of_teamless_stacks(snapshot: Snapshot) -> Iterator[str]:
    """The names of the swarm's own images that begin with the name of a stack that no team owns.

    The images that a stack's deployment builds get such names."""
    if (is_of_stack := _STACK_MATCHERS.get(snapshot.services)) is None:
        stacks = {service.spec.labels.get(STACK_LABEL, "") for service in snapshot.services} - {""}
        is_of_stack = _STACK_MATCHERS[snapshot.services] = name_matcher(sorted(stacks))
    names = {each.path for each in catalog.published_names(snapshot)}
    return (name for name in names if is_of_stack(name) and snapshot.teams.owner_of(name) is None)


def _digest_and_name_pairs(snapshot: Snapshot) -> Iterator[tuple[str, str]]:
    """Yields each digest of an image with each of its names.

    Only the swarm's own images are read, because anybody can write any other digest into a spec."""
    for image in catalog.table(snapshot):
        yield from product(catalog.digests_of(image), catalog.published_and_referenced_names(snapshot, image))
