"""Says which services replicate their own data: by their label `swarm.quorum`, or else by a guess. Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarm.basics.names import STACK_LABEL
from swarm.specs.scheduling.declarations import quorum_of
from swarm.specs.scheduling.modes import is_job, most_replicas
from swarm.specs.storage.volumes import binds, volume_mounts
from swarm.specs.storage.writers import is_same_program, source_of
from swarm.specs.templates import is_for_slot
from swarm.v1.types_pb2 import ServiceSpec


def lookalikes(spec: ServiceSpec, others: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """The services that look like one cluster with this one, by name, and including it. Empty if it does not look like a
    member, or if it declares its quorum.

    Replicas with a volume for each slot look like members. So do the services of a stack that run the same program,
    have their own volumes, and name each other."""
    if not (own := _undeclared_data(spec)):
        return []
    stack = spec.labels.get(STACK_LABEL)
    peers = [
        other
        for other in others
        if stack and other.labels.get(STACK_LABEL) == stack and other.name != spec.name and is_same_program(spec, other)
        if (data := _undeclared_data(other)) and own.isdisjoint(data) and _names(spec, other) and _names(other, spec)
    ]
    has_slots = most_replicas(spec) > 1 and any(is_for_slot(name) for name in own)
    return sorted([spec, *peers], key=lambda each: each.name) if peers or has_slots else []


def _undeclared_data(spec: ServiceSpec) -> set[str]:
    if quorum_of(spec) or is_job(spec):
        return set()
    return {
        source_of(spec, each) for each in volume_mounts(spec.task) if not each.read_only and binds(each.volume.spec)
    }


def _names(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Whether the command or a variable of `spec` has a host name of `other`."""
    container = spec.task.container
    texts = (*container.command, *container.args, *(each.partition("=")[2] for each in container.env))
    words = {word for text in texts for word in re.findall(r"[\w-]+", text)}
    aliases = (alias for each in other.task.networks for alias in each.aliases)
    return not words.isdisjoint((other.name, other.task.container.hostname, *aliases))
