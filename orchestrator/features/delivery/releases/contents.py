"""Reads the services, networks, secrets and configs of a stack: those that exist now, and those stored in a release."""

from collections.abc import Collection, Iterator, Mapping
from copy import deepcopy
from typing import Any

from swarm.basics.errors import NotFound
from swarm.v1.sources_pb2 import Source
from swarm.v1.stacks_pb2 import Release, StackContents
from swarm.v1.types_pb2 import Service

from orchestrator.core.store import Snapshot, kinds
from orchestrator.stacks.messages import from_contents
from orchestrator.stacks.model import CurrentObjects, Kind, Stack
from orchestrator.stacks.states import has_served

_RECORDED: tuple[Kind, ...] = ("service", "config", "secret", "network")  # a rollback leaves volumes alone


def current_objects(snapshot: Snapshot) -> CurrentObjects:
    """Returns the networks, volumes, secrets, configs and services of the whole swarm, each only in its newest version."""

    def newest(kind: kinds.Kind[Any]) -> list[Any]:
        table = snapshot.table(kind)
        found = (obj for obj in table if not (kind.versioned and table.is_outdated(obj)))
        return sorted(found, key=lambda obj: obj.spec.name)

    return CurrentObjects(
        networks=newest(kinds.NETWORK),
        volumes=newest(kinds.VOLUME),
        secrets=newest(kinds.SECRET),
        configs=newest(kinds.CONFIG),
        services=newest(kinds.SERVICE),
    )


def service_named(snapshot: Snapshot, name: str) -> Service | None:
    """Returns the service with this name, or None. A service that is being removed has given up its name."""
    return next((service for service in snapshot.services.named(name) if not service.removing), None)


def capture_stack(snapshot: Snapshot, name: str, *, without: Collection[str] = ()) -> Stack:
    """Returns the stack as it is now: copies of the specs of the services, networks, secrets and configs with its
    label.

    `without` has the ids of objects to leave out."""
    current = current_objects(snapshot)

    def owned(kind: Kind) -> list[Any]:
        found = (obj for obj in current.by_name(kind).values() if obj.id not in without)
        return [deepcopy(obj.spec) for obj in found if Stack(name).owns(obj.spec)]

    services = owned("service")
    for config in (config for spec in services for config in spec.task.networks):
        if network := snapshot.networks.get(config.network):
            config.network = network.spec.name
    return Stack(name, networks=owned("network"), secrets=owned("secret"), configs=owned("config"), services=services)


def load_stack(snapshot: Snapshot, name: str, contents: StackContents) -> Stack:
    """Builds a stack from `contents`, and loads the data of its secrets and configs, which is stored apart.

    Raises NotFound if some of that data is gone, or belongs to another stack."""

    def load(file_id: str) -> bytes:
        file = snapshot.get(kinds.RELEASE_FILE, file_id)
        if file is None or file.stack != name:
            raise NotFound(
                f'stack "{name}": a secret or config of the release is no longer on the managers; deploy again'
            )
        return file.data

    return from_contents(name, contents, load)


def stack_of_release(snapshot: Snapshot, release: Release) -> Stack:
    return load_stack(snapshot, release.stack, release.contents)


def differing_objects(old: Stack, new: Stack, *, ignored: Collection[str] = ()) -> Iterator[str]:
    """Yields the names of the objects that differ between two stacks, for example `web`, `+secret key` or `-config old`.

    `ignored` has the names of services to leave out."""
    old, new = deepcopy(old), deepcopy(new)
    for spec in (*old.services, *new.services):
        spec.maintenance = False  # releases leave it as it is
    for kind in _RECORDED:
        before, after = by_name(old, kind), by_name(new, kind)
        for name in sorted({*before, *after}):
            if before.get(name) != after.get(name) and not (kind == "service" and name in ignored):
                sign = "+" if name not in before else "-" if name not in after else ""
                yield sign + ("" if kind == "service" else f"{kind} ") + name.removeprefix(f"{new.name}_")


def objects_changed_since_release(released: Stack, current: Stack) -> Iterator[str]:
    """Yields the names of the objects that were changed since the release. Forced restarts are ignored."""
    released, current = deepcopy(released), deepcopy(current)
    for spec in (*released.services, *current.services):
        spec.task.force_update = 0
    return differing_objects(released, current)


def objects_differing_from_deployed_commit(snapshot: Snapshot, source: Source) -> Iterator[str]:
    """Yields the names of the objects that differ from the last successfully deployed commit of the stack's Git repository.

    This includes changes made by later releases, such as a manual `stack deploy`."""
    numbers = {each.release for each in source.status.deployments}
    served = [
        each for each in snapshot.releases.of_stack(source.spec.name) if each.number in numbers and has_served(each)
    ]
    if not served:
        return
    released, current = stack_of_release(snapshot, served[-1]), capture_stack(snapshot, source.spec.name)
    if source.spec.images.release:
        for spec in (*released.services, *current.services):
            spec.task.container.image_digest = ""
    yield from objects_changed_since_release(released, current)


def by_name(stack: Stack, kind: Kind) -> Mapping[str, Any]:
    return {spec.name: spec for spec in stack.specs(kind)}
