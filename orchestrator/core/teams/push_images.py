"""Decides which images a Git push may run, build from, and name, if no team owns its stack. Pure.

A *source* is the Git repository that a stack follows. The stack owns the images that its deployments have built, and
those that are named after it. The push may run these, and any image that is open to every team.

A build runs before the request to deploy, so it cannot wait for an administrator's approval. The checks of builds
therefore raise errors.
"""

from collections.abc import Collection, Iterable

from swarm.basics.errors import PermissionDenied
from swarm.basics.names import STACK_LABEL
from swarm.images.rights import how_to_allow, may_use_name
from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import split_reference, swarm_name
from swarm.specs.images.registries import normal_prefix
from swarm.specs.teams.ownership import SEPARATORS
from swarm.v1.sources_pb2 import SourceSpec
from swarm.v1.teams_pb2 import ImageRights
from swarm.v1.types_pb2 import ContainerSpec, Service

from orchestrator.core.images import catalog
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.queries.stacks import longest_stack_prefix_of, services_of, stack_names
from orchestrator.core.store import Snapshot, kinds
from orchestrator.core.teams.images import (
    add_closed_digests,
    allowed_image_prefixes,
    built_image_prefixes,
    default_image_access,
    image_prefixes_of_teams,
    repository_prefix,
)


def image_rights_for_running(snapshot: Snapshot, source: SourceSpec, digests: Collection[str]) -> ImageRights:
    """Which images a Git push to this source may run.

    The result is valid for all image names, but only for the digests in `digests`: it forbids no other digest."""
    closed = default_image_access(snapshot) | dict.fromkeys(built_image_prefixes(snapshot), False)
    return _image_rights_of_push(
        snapshot, source, closed, _image_repositories_run_by_stack(snapshot, source.name), digests
    )


def image_rights_for_building(snapshot: Snapshot, source: SourceSpec) -> ImageRights:
    """Which base images the builds of a push may use.

    Only the images of teams and of other stacks are forbidden. Even those are allowed if the stack runs them, or if its
    running images were built from them."""
    running = _containers_with_images(snapshot, services_of(snapshot, source.name))
    images = filter(None, (catalog.by_digest(snapshot, each.image_digest) for each in running))
    bases = filter(None, (catalog.table(snapshot).get(base) for image in images for base in image.bases))
    used = {
        repository_prefix(snapshot, name)
        for base in bases
        for name in catalog.published_and_referenced_names(snapshot, base)
    }
    return _image_rights_of_push(
        snapshot,
        source,
        _closed_prefixes_of_other_owners(snapshot, source.name),
        used | _image_repositories_run_by_stack(snapshot, source.name),
        None,
    )


def check_built_image_names(snapshot: Snapshot, source: SourceSpec, references: Iterable[str]) -> None:
    """Raises PermissionDenied if a build would replace an image that others own or run, InvalidArgument for a bad name."""
    others = (each for each in snapshot.services if each.spec.labels.get(STACK_LABEL) != source.name)
    shared = {repository_prefix(snapshot, each.image) for each in _containers_with_images(snapshot, others)}
    running = _containers_with_images(snapshot, services_of(snapshot, source.name))
    for reference in references:
        name, short = repository_prefix(snapshot, reference), swarm_name(reference)
        is_published = catalog.can_publish_names(snapshot) and bool(short)
        image = catalog.by_name(snapshot, reference) if is_published else None
        is_base = image is not None and not (image.index or any(each.last_build.inputs for each in image.names))
        stack = longest_stack_prefix_of(stack_names(snapshot), split_reference(short).path, SEPARATORS)
        is_taken = stack != source.name and bool(stack or is_base or name in shared)
        closed = _closed_prefixes_of_other_owners(snapshot, source.name) | ({name: False} if is_taken else {})
        # Stacks may build the same image. But running `postgres` or a shared base is no right to replace it.
        rebuilt = (each.image for each in running if not is_base and (each.image_in_swarm or not is_published))
        rights = _image_rights_of_push(
            snapshot, source, closed, (repository_prefix(snapshot, each) for each in rebuilt), digests=()
        )
        if not may_use_name(rights, reference):
            raise PermissionDenied(
                f'a push may not replace the image "{reference}", which others own or use; name it '
                f"{source.name}-NAME, or {how_to_allow(rights, name.removesuffix('/'))}"
            )


def _image_rights_of_push(
    snapshot: Snapshot,
    source: SourceSpec,
    closed: dict[str, bool],
    used: Iterable[str],
    digests: Collection[str] | None,
) -> ImageRights:
    allowed = tuple(allowed_image_prefixes(source.allowed))
    names = {name: is_open or name.startswith(allowed) for name, is_open in closed.items()}
    own = [name for name, stack in _stack_by_image_repository(snapshot).items() if stack == source.name]
    own += map(normal_prefix, stored_stack_or_empty(snapshot, source.name).built)
    names |= dict.fromkeys((*own, *used, *allowed), True)
    rights = ImageRights(
        team=source.name, source=source.name, default_registry=catalog.default_registry(snapshot), names=names
    )
    return add_closed_digests(snapshot, rights, digests)


def _closed_prefixes_of_other_owners(snapshot: Snapshot, stack: str) -> dict[str, bool]:
    named = (name for name, owner in _stack_by_image_repository(snapshot).items() if owner != stack)
    built = (
        normal_prefix(name) for each in snapshot.table(kinds.STACK) if each.spec.name != stack for name in each.built
    )
    return dict.fromkeys((*image_prefixes_of_teams(snapshot), *named, *built), False)


def _stack_by_image_repository(snapshot: Snapshot) -> dict[str, str]:
    """Maps each image repository that the swarm stores to the stack with whose name it begins, unless a team owns it."""
    stacks = stack_names(snapshot)
    names = {each.path for each in catalog.published_names(snapshot)}
    owners = {
        name: longest_stack_prefix_of(stacks, name, SEPARATORS) for name in names if not snapshot.teams.owner_of(name)
    }
    return {repository_prefix(snapshot, name): stack for name, stack in owners.items() if stack}


def _image_repositories_run_by_stack(snapshot: Snapshot, stack: str) -> set[str]:
    return {
        repository_prefix(snapshot, each.image)
        for each in _containers_with_images(snapshot, services_of(snapshot, stack))
    }


def _containers_with_images(snapshot: Snapshot, services: Iterable[Service]) -> list[ContainerSpec]:
    specs = (spec for service in services for spec in snapshot.specs_of(service))
    return [each for spec in specs for each in image_users(spec.task) if each.image]
