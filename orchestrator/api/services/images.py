"""Pins the image of a service when it is created or updated: looks up its digest and its platforms.

The spec stores the digest, so that all tasks of a revision run the same image even if its tag changes, and the platforms, so
that tasks only go to nodes that can run it. If the image does not exist, the request fails. If the registry is unreachable,
there is only a warning, because the nodes may be able to reach it.

Docker Hub and GHCR refuse access to a repository that does not exist. So a refusal fails the request too, unless a service
uses that image already, or a node can run it.

The swarm's own images come first, and no registry is asked about them.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable
from functools import partial
from typing import NamedTuple

from swarm.basics.errors import DeadlineExceeded, NotFound, PermissionDenied, SwarmError
from swarm.basics.names import some_of
from swarm.specs.images.platforms import runs_on, show_platforms
from swarm.specs.images.references import parse_image_reference
from swarm.v1.control_pb2 import CheckImagesResponse
from swarm.v1.node_pb2 import ResolveImageResponse
from swarm.v1.types_pb2 import Node, Service, TaskSpec

from orchestrator.api.images.resolving import Hosts
from orchestrator.stacks.plan import BUILT

Resolver = Callable[[str], Awaitable[ResolveImageResponse]]  # takes an image reference and asks its registry
# Takes a reference and a digest or "". Returns the image if it is the swarm's own.
OwnResolver = Callable[[str, str], Awaitable[ResolveImageResponse | None]]
Similar = Callable[[str], str]  # takes a reference, and returns a similar name of the swarm's own or ""

RESOLVE_TIMEOUT = 5.0  # seconds
PUBLIC_REGISTRY = "docker.io"
_IF_ON_A_WORKER = (
    "; if it was built on a worker, an administrator publishes it with `swarmctl image push --node NODE {image}`"
)
_IF_LOADED = "; to send it to all nodes, run `swarmctl image load` on a manager's host, and deploy again"
_THEN_UPDATE = ", and then runs `swarmctl service update --image {image} SERVICE`"


async def check_images(
    images: Iterable[str],
    resolve: Resolver,
    *,
    default_registry: str,
    own: OwnResolver | None = None,
    similar: Similar | None = None,
) -> CheckImagesResponse:
    """Looks up images without changing anything. Raises InvalidArgument if a name is malformed."""

    async def look_up(image: str) -> CheckImagesResponse:
        digest = parse_image_reference(image).digest
        try:
            found = (await own(image, digest) if own else None) or await ask_registry(image, resolve, default_registry)
        except PermissionDenied:
            return CheckImagesResponse(refused=[image])
        except SwarmError as error:
            # An image with a digest is pinned already. Nodes may have it even if no registry does.
            is_missing = isinstance(error, NotFound) and not digest
            return CheckImagesResponse(missing=[f"{error}{_advice(image, own, similar)}"] if is_missing else ())
        return CheckImagesResponse(
            found=[CheckImagesResponse.Image(reference=image, digest=found.digest, platforms=found.platforms)]
        )

    response = CheckImagesResponse()
    for each in await asyncio.gather(*map(look_up, images)):
        response.MergeFrom(each)
    return response


async def pin_image(
    task: TaskSpec,
    current: TaskSpec | None,
    resolve: Resolver | None,
    *,
    default_registry: str,
    own: OwnResolver | None = None,
    similar: Similar | None = None,
    services: Collection[Service] = (),
    hosts: Hosts | None = None,
    has_digest: bool = False,
) -> list[str]:
    """Sets the digest and the platforms of the task's image. Returns warnings. `current` is the spec before an update.

    Keeps a digest and platforms that the request itself brings. If `resolve` is None, no registry is asked. `own` is None
    if the swarm takes no images of its own. Raises NotFound if the registry does not have the image. If the registry is
    down, the digest may come from one of `services`, or the image from `hosts`. `has_digest`: the task's digest counts even if
    the image's name is new.
    """
    container, sent = task.container, list(task.placement.platforms)
    before = current if current is not None and current.container.image == container.image else TaskSpec()
    given = parse_image_reference(container.image).digest
    if has_digest or resolve is None or before is current:
        given = given or container.image_digest  # otherwise it is the old image's
    warnings: list[str] = []
    is_built = has_digest and container.image_in_swarm and given == container.image_digest
    container.image_in_swarm = False
    if given and given == before.container.image_digest:
        found = _pin_of(before)
        container.image_in_swarm = before.container.image_in_swarm
    elif own and (given or resolve) and (ours := await own(container.image, given)):
        found, container.image_in_swarm = ours, True
        container.labels.pop(BUILT, None)  # the digest does its job
    elif given and is_built:  # no registry has it, and none may learn its name
        raise NotFound(f'the swarm no longer has the image "{container.image}" of this build; deploy again')
    elif resolve is None:
        found = ResolveImageResponse(digest=given)
    elif given:
        found = await _platforms_of(container.image, given, resolve, default_registry)
    else:
        advice = partial(_advice, container.image, own, similar)
        try:
            found = await ask_registry(container.image, resolve, default_registry)
            if not found.platforms and found.digest == before.container.image_digest:
                found = _pin_of(before)
        except NotFound as error:
            raise NotFound(f"{error}{advice()}") from error
        except SwarmError as error:
            registry = parse_image_reference(container.image).domain or default_registry or PUBLIC_REGISTRY
            found, container.image_in_swarm, outcome = await _without_registry(
                _Failure(container.image, registry, isinstance(error, PermissionDenied)),
                before,
                services,
                hosts,
                advice,
            )
            warnings = [
                f'image "{container.image}" could not be looked up in the registry {registry} ({error}); {outcome}'
            ]
    container.image_digest = found.digest
    # Clients that change only the image send the platforms of the old one back.
    stale = current is not None and sent == list(current.placement.platforms) and not (resolve is None and given)
    if (stale or not sent) and (sent or found.platforms):
        del task.placement.platforms[:]
        task.placement.platforms.extend(found.platforms)
    return warnings


async def pin_steps(
    task: TaskSpec, current: TaskSpec, pin: Callable[[TaskSpec, TaskSpec | None], Awaitable[list[str]]]
) -> list[str]:
    """Applies `pin_image` to the steps that have an image of their own. Returns warnings."""
    before = {step.image: TaskSpec(container=step) for step in current.pre_start}
    warnings = []
    for step in task.pre_start:
        if step.image:
            alone = TaskSpec(container=step)
            warnings += await pin(alone, before.get(step.image))
            step.CopyFrom(alone.container)
    return warnings


def fits_no_node(task: TaskSpec, nodes: Collection[Node]) -> list[str]:
    """Returns a warning if no node can run the task's image. A global service would otherwise just have no tasks."""
    platforms = task.placement.platforms
    if not nodes or any(runs_on(platforms, node.description) for node in nodes):
        return []
    return [
        f'no node can run the image "{task.container.image}", which is for {show_platforms(platforms)}; '
        f"the nodes are {show_platforms([node.description for node in nodes])}"
    ]


def _advice(image: str, own: OwnResolver | None, similar: Similar | None, *, unpinned: bool = False) -> str:
    """What to do about an image that neither the swarm nor its registry has. `unpinned`: a service uses it anyway."""
    if not own or parse_image_reference(image).domain:
        return ""
    advice = (_IF_ON_A_WORKER + _THEN_UPDATE * unpinned).format(image=image)
    return f"{advice}; did you mean {name}?" if similar and (name := similar(image)) else advice


async def _platforms_of(image: str, digest: str, resolve: Resolver, default_registry: str) -> ResolveImageResponse:
    """Asks for an image of which the digest is known. A failure is harmless: all nodes will run the same version."""
    with contextlib.suppress(SwarmError):
        reference = image if "@" in image else f"{image}@{digest}"
        return ResolveImageResponse(
            digest=digest, platforms=(await ask_registry(reference, resolve, default_registry)).platforms
        )
    return ResolveImageResponse(digest=digest)


def _pin_of(task: TaskSpec) -> ResolveImageResponse:
    return ResolveImageResponse(digest=task.container.image_digest, platforms=task.placement.platforms)


class _Failure(NamedTuple):
    image: str
    registry: str
    refused: bool  # else the registry did not answer


async def _without_registry(
    failure: _Failure, before: TaskSpec, services: Collection[Service], hosts: Hosts | None, advice: Callable[..., str]
) -> tuple[ResolveImageResponse, bool, str]:
    """Returns what to pin, whether that is in the swarm, and the end of a warning. Raises NotFound.

    `before` is the service's spec, or empty if it had another image. Digests from the registry come first, because an image on
    a host may be much older.
    """
    (image, registry, refused), old = failure, before.container
    if not old.image_digest and not refused and (other := _last_to_pin(image, services)):
        return _pin_of(other.spec.task), False, f"this service gets the same version as the service {other.spec.name}"
    if (
        hosts
        and (old.image_in_swarm or not old.image_digest)
        and (found := await hosts.substitute(image, refused=refused))
    ):
        return found, True, "the nodes get the image of that name from a manager's host"
    if old.image_digest:
        return _pin_of(before), old.image_in_swarm, "the service keeps its version"
    able = await hosts.able_to_run(image, refused=refused) if hosts else []
    if refused and not able and all(service.spec.task.container.image != image for service in services):
        raise NotFound(
            f'image "{image}" was not found in the registry {registry}, or is private; check its name, or log in with '
            f"`swarmctl login {registry}`{advice()}"
        )
    outcome = "each node will try by itself, and nodes may run different versions"
    if able:
        outcome += f"; {some_of(able)} can run it"
    return ResolveImageResponse(), False, outcome + (advice(unpinned=True) or _IF_LOADED * bool(able))


def _last_to_pin(image: str, services: Iterable[Service]) -> Service | None:
    """The service with a digest of this outside image that changed last. Nodes can get that version from each other."""
    pinning = (
        service
        for service in services
        if (container := service.spec.task.container).image == image
        and container.image_digest
        and not container.image_in_swarm
    )
    return max(pinning, key=lambda service: service.meta.version, default=None)


async def ask_registry(image: str, resolve: Resolver, default_registry: str) -> ResolveImageResponse:
    """Asks the registry. Raises NotFound, which says what to do, and other SwarmErrors."""
    try:
        async with asyncio.timeout(RESOLVE_TIMEOUT):
            return await resolve(image)
    except TimeoutError:
        raise DeadlineExceeded(f"no answer in {RESOLVE_TIMEOUT:g} s") from None
    except NotFound as error:
        registry = parse_image_reference(image).domain
        where, advice = "", "push it there first, or check its name"
        if default_registry and not registry:
            public = f"{PUBLIC_REGISTRY}/{'' if '/' in image else 'library/'}{image}"
            where = ", which this swarm uses for names without a registry"
            advice = f"push it there first, or name another registry, as in {public}"
        raise NotFound(
            f'image "{image}" was not found in the registry {registry or default_registry or PUBLIC_REGISTRY}{where}; '
            f"{advice}"
        ) from error
