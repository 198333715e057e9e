"""Pins the image of a service when it is created or updated: looks up its digest and its platforms.

The spec stores the digest, so that all tasks of a revision run the same image even if its tag changes, and the platforms, so
that tasks only go to nodes that can run it. If the image does not exist, the request fails. If the registry is unreachable,
there is only a warning, because the nodes may be able to reach it. But if the service would then keep an old digest of
the same tag, a request with `needs_registry` fails.

Docker Hub and GHCR refuse access to a repository that does not exist. So a refusal fails the request too, unless a service
uses that image already, or a node can run it.

The swarm's own images come first, and no registry is asked about them.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from swarm.basics.errors import DeadlineExceeded, NotFound, PermissionDenied, RegistrySilent, SwarmError
from swarm.basics.names import some_of
from swarm.specs.images.platforms import runs_on, show_platforms
from swarm.specs.images.references import parse_image_reference, registry_of, split_reference
from swarm.v1.control_pb2 import CheckImagesResponse
from swarm.v1.node_pb2 import ResolveImageResponse
from swarm.v1.types_pb2 import ContainerSpec, Node, Platform, Service, TaskSpec

from orchestrator.api.images.resolving import HostImages
from orchestrator.stacks.plan import BUILT

type Resolver = Callable[[str], Awaitable[ResolveImageResponse]]  # takes an image reference and asks its registry
# Takes a reference and a digest or "". Returns the image if it is the swarm's own.
type OwnResolver = Callable[[str, str], Awaitable[ResolveImageResponse | None]]
type Similar = Callable[[str], str]  # takes a reference, and returns a similar name of the swarm's own or ""

RESOLVE_TIMEOUT = 5.0  # seconds
_IF_ON_A_WORKER = (
    "; if it was built on a worker, an administrator publishes it with `swarmctl image push --node NODE {image}`"
)
_IF_LOADED = "; to send it to all nodes, run `swarmctl image load` on a manager's host, and deploy again"
_THEN_UPDATE = ", and then runs `swarmctl service update --image {image} SERVICE`"


class _Pin(NamedTuple):
    """The version of an image that a service gets."""

    digest: str = ""
    platforms: Sequence[Platform] = ()
    in_swarm: bool = False
    warning: str = ""

    @classmethod
    def of(cls, task: TaskSpec) -> _Pin:
        return cls(task.container.image_digest, list(task.placement.platforms), task.container.image_in_swarm)


@dataclass(frozen=True)
class ImageLookup:
    """The places in which one request looks for its images."""

    resolve: Resolver
    default_registry: str
    own: OwnResolver | None = None  # None if the swarm takes no images of its own
    similar: Similar | None = None
    services: Collection[Service] = ()  # while the registry is down, a digest may come from one of these
    hosts: HostImages | None = None  # or the image from one of these
    asks_registry: bool = True
    needs_registry: bool = False  # as in `UpdateServiceRequest`

    async def check(self, images: Iterable[str]) -> CheckImagesResponse:
        """Looks up images without changing anything. Raises InvalidArgument if a name is malformed."""
        response = CheckImagesResponse()
        for each in await asyncio.gather(*map(self._check, images)):
            response.MergeFrom(each)
        return response

    async def _check(self, image: str) -> CheckImagesResponse:
        digest = parse_image_reference(image).digest
        try:
            found = await self.own(image, digest) if self.own else None
            if found is None and not self.asks_registry:
                return CheckImagesResponse()
            found = found or await self._ask(image)
        except PermissionDenied:
            return CheckImagesResponse(refused=[image])
        except SwarmError as error:
            # An image with a digest is pinned already. Nodes may have it even if no registry does.
            is_missing = isinstance(error, NotFound) and not digest
            return CheckImagesResponse(missing=[f"{error}{self._advice(image)}"] if is_missing else ())
        return CheckImagesResponse(
            found=[CheckImagesResponse.Image(reference=image, digest=found.digest, platforms=found.platforms)]
        )

    async def pin(self, task: TaskSpec, current: TaskSpec | None, *, has_digest: bool = False) -> list[str]:
        """Sets the digest and the platforms of the task's image. Returns warnings. Raises NotFound and RegistrySilent.

        It keeps a digest and platforms that the request itself brings. `current` is the spec before an update.
        `has_digest`: the task's digest counts even if the image's name is new."""
        container = task.container
        before = current if current is not None and current.container.image == container.image else TaskSpec()
        given = parse_image_reference(container.image).digest
        if has_digest or not self.asks_registry or before is current:
            given = given or container.image_digest  # otherwise it is the old image's
        is_built = has_digest and container.image_in_swarm and given == container.image_digest
        found = await self._find(container, given, _Pin.of(before), is_built=is_built)
        container.image_digest, container.image_in_swarm = found.digest, found.in_swarm
        # Clients that change only the image send the platforms of the old one back.
        is_stale = current is not None and task.placement.platforms == current.placement.platforms
        if not task.placement.platforms or (is_stale and (self.asks_registry or not given)):
            _set_platforms(task, found.platforms)
        return [found.warning] if found.warning else []

    async def pin_steps(self, task: TaskSpec, current: TaskSpec) -> list[str]:
        """Applies `pin` to the steps that have an image of their own. Returns warnings."""
        before = {step.image: TaskSpec(container=step) for step in current.pre_start}
        warnings = []
        for step in task.pre_start:
            if step.image:
                alone = TaskSpec(container=step)
                warnings += await self.pin(alone, before.get(step.image), has_digest=True)
                step.CopyFrom(alone.container)
        return warnings

    async def _find(self, container: ContainerSpec, given: str, old: _Pin, *, is_built: bool) -> _Pin:
        """Chooses the digest and platforms to which the container's image is pinned.

        `given` is the digest that the request brings. `old` is empty if the service had another image."""
        image = container.image
        if given and given == old.digest:
            return old
        if self.own and (given or self.asks_registry) and (ours := await self.own(image, given)):
            container.labels.pop(BUILT, None)  # the digest does its job
            return _Pin(ours.digest, ours.platforms, in_swarm=True)
        if given and is_built:  # no registry has it, and none may learn its name
            raise NotFound(f'the swarm no longer has the image "{image}" of this build; deploy again')
        if not self.asks_registry:
            return _Pin(given)
        return _Pin(given, await self._platforms_of(image, given)) if given else await self._newest(image, old)

    async def _platforms_of(self, image: str, digest: str) -> Sequence[Platform]:
        """Asks the registry for the platforms of an image, and returns none if that fails.

        A failure is harmless, because all nodes will run the same version."""
        with contextlib.suppress(SwarmError):
            return (await self._ask(image if "@" in image else f"{image}@{digest}")).platforms
        return ()

    async def _newest(self, image: str, old: _Pin) -> _Pin:
        """What the tag means now."""
        try:
            found = await self._ask(image)
        except NotFound as error:
            raise NotFound(f"{error}{self._advice(image)}") from error
        except SwarmError as error:
            registry = registry_of(image, self.default_registry)
            problem = f'image "{image}" could not be looked up in the registry {registry} ({error})'
            is_refused = isinstance(error, PermissionDenied)
            if self.needs_registry and old.digest and not (old.in_swarm or is_refused):
                raise RegistrySilent(f"{problem}, so a newer version would be missed") from error
            substitute, outcome = await self._without_registry(image, old, is_refused=is_refused)
            return substitute._replace(warning=f"{problem}; {outcome}")
        return _Pin(found.digest, found.platforms or (old.platforms if found.digest == old.digest else ()))

    async def _without_registry(self, image: str, old: _Pin, *, is_refused: bool) -> tuple[_Pin, str]:
        """Returns what to pin, and the end of a warning. Raises NotFound.

        Digests from the registry come first, because an image on a host may be much older."""
        if not old.digest and not is_refused and (other := _last_to_pin(image, self.services)):
            return _Pin.of(other.spec.task), f"this service gets the same version as the service {other.spec.name}"
        may_substitute = old.in_swarm or not old.digest
        if self.hosts and may_substitute and (found := await self.hosts.substitute(image, refused=is_refused)):
            outcome = "the nodes get the image of that name from a manager's host"
            return _Pin(found.digest, found.platforms, in_swarm=True), outcome
        if old.digest:
            return old, "the service keeps its version"
        return _Pin(), await self._leave_to_nodes(image, is_refused=is_refused)

    async def _leave_to_nodes(self, image: str, *, is_refused: bool) -> str:
        """Returns the end of the warning for an image without a digest. Raises NotFound if its name is probably wrong."""
        able = await self.hosts.able_to_run(image, refused=is_refused) if self.hosts else []
        if is_refused and not able and all(service.spec.task.container.image != image for service in self.services):
            registry = registry_of(image, self.default_registry)
            raise NotFound(
                f'image "{image}" was not found in the registry {registry}, or is private; check its name, or log in with '
                f"`swarmctl login {registry}`{self._advice(image)}"
            )
        outcome = "each node will try by itself, and nodes may run different versions"
        advice = self._advice(image, is_used=True)
        return f"{outcome}; {some_of(able)} can run it{advice or _IF_LOADED}" if able else outcome + advice

    async def _ask(self, image: str) -> ResolveImageResponse:
        return await ask_registry(image, self.resolve, self.default_registry)

    def _advice(self, image: str, *, is_used: bool = False) -> str:
        """What to do about an image that neither the swarm nor its registry has. `is_used`: a service gets it anyway."""
        if not self.own or parse_image_reference(image).registry:
            return ""
        advice = (_IF_ON_A_WORKER + _THEN_UPDATE if is_used else _IF_ON_A_WORKER).format(image=image)
        return f"{advice}; did you mean {name}?" if self.similar and (name := self.similar(image)) else advice


def _set_platforms(task: TaskSpec, platforms: Sequence[Platform]) -> None:
    if task.placement.platforms or platforms:  # otherwise the task would get an empty placement, which is a change
        del task.placement.platforms[:]
        task.placement.platforms.extend(platforms)


def fits_no_node(task: TaskSpec, nodes: Collection[Node]) -> list[str]:
    """Returns a warning if no node can run the task's image. A global service would otherwise just have no tasks."""
    platforms = task.placement.platforms
    if not nodes or any(runs_on(platforms, node.description) for node in nodes):
        return []
    return [
        f'no node can run the image "{task.container.image}", which is for {show_platforms(platforms)}; '
        f"the nodes are {show_platforms([node.description for node in nodes])}"
    ]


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
        where, advice = "", "push it there first, or check its name"
        if default_registry and not (written := split_reference(image)).registry:
            public = replace(written.qualified(), tag=written.tag)
            where = ", which this swarm uses for names without a registry"
            advice = f"push it there first, or name another registry, as in {public}"
        raise NotFound(
            f'image "{image}" was not found in the registry {registry_of(image, default_registry)}{where}; {advice}'
        ) from error
