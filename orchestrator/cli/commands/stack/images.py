"""The images of a stack: `stack deploy` builds them, and asks the registries for the others."""

import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from hashlib import sha256
from typing import NamedTuple

from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.specs.containers.task_parts import image_users
from swarm.specs.https.routes import needs_default_port
from swarm.specs.images.references import parse_image_reference, swarm_name
from swarm.specs.storage.replicas import may_share_volume
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.builds_pb2 import BuildResult
lazy from swarm.v1.node_pb2_grpc import ImagesStub

from orchestrator.cli.builds.platforms import build_parts, plan_parts
from orchestrator.cli.builds.running import build_image
from orchestrator.cli.commands.stack.building import image_build
from orchestrator.cli.container_host import ContainerHost
from orchestrator.cli.formatting import output
from orchestrator.cli.images.hosts import image_hosts
from orchestrator.cli.images.publishing import cluster_of, publish, takes_images, takes_patches
from orchestrator.cli.invocation import Managers
from orchestrator.client.objects import RESOLVE_TIMEOUT
from orchestrator.client.session import Session
from orchestrator.client.stacks.target import RemoteTarget
from orchestrator.stacks.execution import NOTHING_DEPLOYED
from orchestrator.stacks.model import CurrentObjects, Stack
from orchestrator.stacks.plan import merged
lazy from orchestrator.client.caller import Caller

REPUBLISH_AFTER = 20.0  # seconds; the swarm forgets an unused image a minute after another build took its name
_HOW_TO_PROMOTE = (
    "To deploy an image that you have tested in another stack, set the service's `image:` to that image's name."
)


class Built(NamedTuple):
    """The result of a build. Its name may soon mean the image of another deployment."""

    digest: str = ""  # in its registry or in the swarm
    in_swarm: bool = False
    recipe: str = ""


def build_images(made: Session, stack: Stack, cluster: types.Cluster, *, quiet: bool) -> Mapping[str, Built]:
    """Builds images and pushes them to their registry or publishes them to the swarm. Returns them by name."""
    built: dict[str, Built] = {}
    recipes: dict[str, str] = {}
    published: list[tuple[float, Collection[str], Callable[[], str]]] = []
    builder = _builder(made) if stack.builds else None
    for build in stack.builds:
        push = bool(cluster.spec.default_registry or parse_image_reference(build.image).registry)
        output.line(f"Building {build.image}")
        wanted, names, progress = (
            image_build(build, push=push).of_project(stack.name),
            (build.image, *build.tags),
            "quiet" if quiet else "auto",
        )
        wanted.options.for_deployment = True
        placements = [spec.task.placement for spec in stack.services if spec.task.container.image in names]
        if parts := plan_parts(made, wanted, publish=not push, placements=placements):
            result = build_parts(made, wanted, parts, progress)
            _note_recipe(recipes, names, result.parts)
            built |= _pushed(names, result) if push else dict.fromkeys(names, Built(result.digest, in_swarm=True))
            continue
        wanted.options.patch_layers = takes_patches(cluster, names)
        result = build_image(made, wanted, progress=progress, images=builder)
        _note_recipe(recipes, names, [result])
        if push:
            built |= _pushed(names, result)
            continue
        share = partial(publish, made, names, result.image_id, result.inputs, result.bases, node_id=result.node_id)
        built |= dict.fromkeys(names, Built(share(), in_swarm=True))
        published.append((time.monotonic(), names, share))
    for at, shared, again in published:
        if time.monotonic() > at + REPUBLISH_AFTER:
            built |= dict.fromkeys(shared, Built(again(), in_swarm=True))
    return {name: image._replace(recipe=recipes.get(name, "")) for name, image in built.items()}


def _builder(made: Session) -> Caller[ImagesStub] | None:
    """A node with free memory, for all images of a deployment: one may be the base of the next. None: the usual node."""
    hosts = image_hosts(made, prefer_here=False) if made.is_remote else ()
    return ContainerHost(made, hosts[0].node_id).images if len(hosts) == 1 and hosts[0].node_id else None


def _note_recipe(recipes: dict[str, str], names: Sequence[str], parts: Sequence[BuildResult]) -> None:
    """Adds the image's recipe to `recipes`, by its names and ids.

    It includes the recipes of bases that this deployment has built."""
    found = {part.recipe for part in parts} | {recipes.get(base, "") for part in parts for base in part.bases}
    recipe = sha256("".join(sorted(found)).encode()).hexdigest()
    recipes.update(dict.fromkeys([*names, *(part.image_id for part in parts)], recipe))


def _pushed(names: Sequence[str], result: BuildResult) -> dict[str, Built]:
    return {name: Built(digest) for name, digest in zip(names, result.digests, strict=True)}


def note_build(spec: types.ServiceSpec, built: Mapping[str, Built], resolve: str) -> str:
    """Gives a service exactly the image that this deployment built, and returns how to resolve its image."""
    container, *steps = image_users(spec.task)
    for step in steps:
        if step.image in built:
            step.image_digest, step.image_in_swarm = built[step.image].digest, built[step.image].in_swarm
    if (image := built.get(container.image)) is None:
        return resolve
    container.image_digest, container.image_in_swarm = image.digest, image.in_swarm
    if steps:
        return resolve
    return "never" if image.in_swarm else "always"  # a registry also knows the platforms


def require_built(
    managers: Managers, stack: Stack, current: CurrentObjects, cluster: types.Cluster, *, resolves: bool
) -> None:
    """Raises NotFound if the swarm lacks an image that the files build, and nodes would look for it in Docker Hub's `library/`.

    Docker Hub is not asked, because its image of that name is another program. Unless the deployment `resolves` names
    again, a service keeps the image that it has."""
    built = {name for build in stack.builds for name in (build.image, *build.tags) if _is_in_library(name, cluster)}
    needed: set[str] = set()
    for spec in stack.services:
        stored = current.by_name("service").get(spec.name, types.Service()).spec
        kept = {each.image for each in image_users(stored.task) if each.image_in_swarm and not resolves}
        needed |= built.intersection(each.image for each in image_users(spec.task)) - kept
    if not needed:
        return
    request = control.CheckImagesRequest(images=sorted(needed), only_in_swarm=True)
    found = managers.call(lambda stub: stub.CheckImages, request, timeout=RESOLVE_TIMEOUT).found
    if missing := sorted(needed - {each.reference for each in found}):
        lines = (f'image "{image}" is not in the swarm; leave out --no-build to build it' for image in missing)
        names = "`swarmctl image ls --swarm` lists the names."
        raise NotFound("\n".join([*lines, f"{_HOW_TO_PROMOTE} {names}", NOTHING_DEPLOYED]))


def _is_in_library(image: str, cluster: types.Cluster) -> bool:
    """Whether the name means Docker Hub's `library/NAME` unless the swarm has an image with it."""
    name = swarm_name(image)
    return takes_images(cluster) and bool(name) and "/" not in name


def check_images(
    managers: Managers, stack: Stack, resolving: Mapping[str, str], current: CurrentObjects, *, no_build: bool
) -> Collection[str]:
    """Raises NotFound if registries lack images of the stack, and returns those that they refuse or do not answer for.

    `resolving`: see the flag --resolve-image, for each service."""
    used = {name: service.spec.task.container.image for name, service in current.by_name("service").items()}
    images = {
        spec.task.container.image
        for spec in stack.services
        if resolving[spec.name] == "always"
        or (resolving[spec.name] == "changed" and spec.task.container.image != used.get(spec.name))
    }
    if not images:
        return ()
    request = control.CheckImagesRequest(images=sorted(images))
    response = managers.call(lambda stub: stub.CheckImages, request, timeout=RESOLVE_TIMEOUT)
    unresolved = images - {each.reference for each in response.found}
    skipped = {name for build in stack.builds for name in (build.image, *build.tags) if no_build}
    unbuilt = {
        image: f'image "{image}" was not found; leave out --no-build to build it'
        for image in sorted(unresolved & skipped)
    }
    if response.missing:
        missing = [next((unbuilt[each] for each in unbuilt if f'"{each}"' in text), text) for text in response.missing]
        hint = [_HOW_TO_PROMOTE] if set(missing) & set(unbuilt.values()) else []
        raise NotFound("\n".join([*missing, *hint, NOTHING_DEPLOYED]))
    for image, advice in unbuilt.items():  # no registry answered, so nodes may still get it
        if not parse_image_reference(image).registry and takes_images(cluster_of(managers)):
            output.note(f"Warning: {advice}")
    return unresolved


def check_pinning(target: RemoteTarget, stack: Stack, current: CurrentObjects, unresolved: Collection[str]) -> None:
    """Raises FailedPrecondition if a route names no port and its image does not expose exactly one, or if the managers would
    refuse an `unresolved` image, also with the service's own credentials, or the volume of a service's replicas."""
    problems: list[str] = []
    for spec in stack.services:
        if not (needs_default_port(spec) or may_share_volume(spec)) and spec.task.container.image not in unresolved:
            continue
        resolve, stored = target.resolving[spec.name], current.by_name("service").get(spec.name)
        routed = control.UpdateServiceRequest(
            spec=merged(spec, stored.spec, keep_digest=resolve != "always") if stored else spec,
            no_resolve_image=resolve == "never",
            login=target.logins.get(spec.name),
            needs_registry=target.needs_registry,
        )
        problems += _refusals_of(target.managers, routed)
    if problems:
        raise FailedPrecondition("\n".join([*dict.fromkeys(problems), NOTHING_DEPLOYED]))


def replica_refusals(managers: Managers, stack: Stack, current: CurrentObjects) -> Iterator[str]:
    """Why the managers would refuse the services whose replicas write to one local volume. It builds nothing.

    They look up these images, because a port may show that a service is a database."""
    built = {name for build in stack.builds for name in (build.image, *build.tags)}
    for spec in filter(may_share_volume, stack.services):
        stored, is_built = current.by_name("service").get(spec.name), spec.task.container.image in built
        if not (is_built and needs_default_port(spec)):  # only the build shows that port
            whole = merged(spec, stored.spec, keep_digest=True) if stored else spec
            yield from _refusals_of(managers, control.UpdateServiceRequest(spec=whole, no_resolve_image=is_built))


def _refusals_of(managers: Managers, update: control.UpdateServiceRequest) -> Sequence[str]:
    request = control.CheckImagesRequest(routed=update)
    return managers.call(lambda stub: stub.CheckImages, request, timeout=RESOLVE_TIMEOUT).missing
