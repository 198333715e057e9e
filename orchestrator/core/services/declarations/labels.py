"""Warns about the labels `swarm.quorum` and `swarm.singleton` of a changed service."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.basics.names import QUORUM_LABEL, SINGLETON_LABEL
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.declarations import OFF, is_singleton, quorum_of, text_of
from swarm.specs.scheduling.modes import is_autoscaled, is_job, replicas_of
from swarm.v1.types_pb2 import ServiceSpec


def label_warnings(spec: ServiceSpec, known: ServiceSpec) -> Iterator[str]:
    """Warns of singleton and quorum labels without effect, and of changes that endanger a quorum.

    `known` is the stored spec, or empty."""
    said = text_of(spec, SINGLETON_LABEL)
    if said != text_of(known, SINGLETON_LABEL) and said.lower() not in OFF and not is_singleton(spec):
        yield f'service "{spec.name}": the label {SINGLETON_LABEL} is neither true nor false, so it has no effect'
    if (quorum := quorum_of(spec)) is None:
        return
    name, before, after = spec.name, replicas_of(known) or 0, replicas_of(spec) or 0
    if quorum != quorum_of(known):
        if is_job(spec):
            yield f'service "{name}" is a job, so its label {QUORUM_LABEL} has no effect'
        elif partner := partner_of(spec.task):
            yield f'service "{name}" is a sidecar; put the label {QUORUM_LABEL} on service "{partner}" instead'
        elif is_autoscaled(spec):
            yield f'service "{name}" autoscales, so it adds and removes members whatever their majority'
        elif after == 1 and not quorum.is_in_stack:
            yield f'service "{name}" is the only member of its quorum: {QUORUM_LABEL} joins services only within a stack'
    elif 0 < after < before and not is_job(spec):
        yield (
            f'service "{name}" goes from {before} to {after} members at once. '
            "Remove them from the program's own list of members too, or it may lose its majority"
        )
