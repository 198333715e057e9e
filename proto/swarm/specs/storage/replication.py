"""Says which services replicate their own data: by their label `swarm.quorum`, or else by a guess. Pure."""

import re
from collections.abc import Callable, Iterable

from swarm.specs.networking.mentions import host_names
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import is_job, most_replicas
from swarm.specs.storage.volumes import binds, volume_mounts
from swarm.specs.storage.writers import is_same_program, source_of
from swarm.specs.templates import is_for_slot
from swarm.v1.types_pb2 import ServiceSpec


def lookalikes(spec: ServiceSpec, named: Callable[[str], Iterable[ServiceSpec]]) -> list[ServiceSpec]:
    """The services that look like one cluster with this one, by name, and including it. Empty if it does not look like a
    member, or if it declares its quorum.

    Replicas with a volume for each slot look like members. So do the services of a stack that run the same program,
    have their own volumes, and name each other. `named` returns the services of its stack that have a host name."""
    if not (own := _undeclared_data(spec)):
        return []
    others = {other.name: other for word in _words(spec) for other in named(word) if other.name != spec.name}
    peers = [
        other
        for other in others.values()
        if is_same_program(spec, other) and (data := _undeclared_data(other)) and own.isdisjoint(data)
        if not _words(other).isdisjoint(host_names(spec))
    ]
    has_slots = most_replicas(spec) > 1 and any(is_for_slot(name) for name in own)
    return sorted([spec, *peers], key=lambda each: each.name) if peers or has_slots else []


def by_host_name(specs: Iterable[ServiceSpec]) -> Callable[[str], Iterable[ServiceSpec]]:
    """The argument `named` of `lookalikes`, for the specs of one stack."""
    found: dict[str, list[ServiceSpec]] = {}
    for spec in specs:
        for name in host_names(spec):
            found.setdefault(name, []).append(spec)
    return lambda name: found.get(name, ())


def _undeclared_data(spec: ServiceSpec) -> set[str]:
    if quorum_of(spec) or is_job(spec):
        return set()
    return {
        source_of(spec, each) for each in volume_mounts(spec.task) if not each.read_only and binds(each.volume.spec)
    }


def _words(spec: ServiceSpec) -> set[str]:
    """The words in the service's command and in the values of its variables."""
    container = spec.task.container
    texts = (*container.command, *container.args, *(each.partition("=")[2] for each in container.env))
    return {word for text in texts for word in re.findall(r"[\w-]+", text)}
