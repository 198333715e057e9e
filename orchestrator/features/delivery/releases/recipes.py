"""Records what the images of a stack were built from, so that a push does not restart a database whose image was only
rebuilt. Pure.

A *recipe* (`BuildResult.recipe`) identifies the inputs of a build. A lost cache or a newer base image changes the
digest of the image, but not its recipe.
"""

from collections.abc import Mapping, Sequence

from swarm.specs.containers.task_parts import image_users
from swarm.specs.images.references import repository_of
from swarm.v1.stacks_pb2 import Stack
from swarm.v1.types_pb2 import ServiceSpec

from orchestrator.core.images.catalog import default_registry
from orchestrator.core.queries.stacks import services_of
from orchestrator.core.services.databases import may_be_database
from orchestrator.core.store import Snapshot

_LENGTH = 64  # characters
_KEPT_BUILT = 500  # repositories of each stack


def record_build_inputs(
    snapshot: Snapshot, stack: Stack, built: Mapping[str, str], specs: Sequence[ServiceSpec]
) -> None:
    """Records in `stack` the recipe (the build inputs) of each database image, and drops those that no service or
    release needs.

    `built` maps image digests to recipes. The names of the built images, without tags, are recorded too, so that they
    belong to the stack's owner."""
    images = (user.image for spec in specs for user in image_users(spec.task) if user.image_digest in built)
    names = [*stack.built, *(repository_of(image, default_registry(snapshot)) for image in images)]
    stack.built[:] = list(dict.fromkeys(names))[-_KEPT_BUILT:]
    running = [each.spec for each in services_of(snapshot, stack.spec.name)]
    earlier = [spec for each in snapshot.releases.of_stack(stack.spec.name) for spec in each.contents.services]
    known = {**stack.recipes, **built}
    stack.ClearField("recipes")
    for spec in filter(may_be_database, [*specs, *running, *earlier]):
        for user in image_users(spec.task):
            if recipe := known.get(user.image_digest):
                stack.recipes[user.image_digest] = recipe[:_LENGTH]


def clear_digests_built_from_same_inputs(
    stack: Stack, built: Mapping[str, str], spec: ServiceSpec, current: ServiceSpec
) -> None:
    """Clears each image digest in `spec` that was built from the same inputs as the image in `current`.

    A service whose spec has no digest keeps its current image, and so does not restart."""
    recipes = {user.image: stack.recipes.get(user.image_digest) for user in image_users(current.task)}
    for user in image_users(spec.task):
        if user.image_digest in built and built[user.image_digest] == recipes.get(user.image):
            user.image_digest, user.image_in_swarm = "", False
