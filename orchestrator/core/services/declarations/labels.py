"""Checks the labels that say what kind of program a service runs: a singleton, a database, a quorum's member.

A *singleton* never runs two tasks of one slot at once. A *quorum* is a cluster, such as etcd, that needs a majority of
its members.
"""

from collections.abc import Iterator

from swarm.basics.errors import InvalidArgument
from swarm.basics.names import DATABASE_LABEL, QUORUM_LABEL, SINGLETON_LABEL, SNAPSHOT_LABEL
from swarm.specs.networking.networks import partner_of
from swarm.specs.scheduling.declarations import OFF, ON, quorum_of, text_of
from swarm.specs.scheduling.modes import is_autoscaled, is_job, replicas_of
from swarm.v1.types_pb2 import ServiceSpec

_SWITCHES = (SINGLETON_LABEL, DATABASE_LABEL, SNAPSHOT_LABEL)


def check_boolean_labels(spec: ServiceSpec, known: ServiceSpec) -> None:
    """Raises InvalidArgument if a boolean label is changed to a value that is neither true nor false.

    Such a typo would silently turn off the protection that the label asks for. `known` is the stored spec, or empty.
    `gate.check_and_plan_service_change` does not run this check, because the rollback of a stack must be able to restore any
    value."""
    for key in _SWITCHES:
        said = text_of(spec, key)
        if said != text_of(known, key) and said.lower() not in (*ON, *OFF):
            raise InvalidArgument(f'service "{spec.name}": the label {key} is {said[:80]!r}; write true or false')


def quorum_label_warnings(spec: ServiceSpec, known: ServiceSpec) -> Iterator[str]:
    """Warns of quorum labels without effect, and of changes that endanger a quorum.

    `known` is the stored spec, or empty."""
    if (quorum := quorum_of(spec)) is None:
        return
    name, before, after = spec.name, replicas_of(known) or 0, replicas_of(spec) or 0
    if quorum != quorum_of(known):
        if is_job(spec):
            yield f'service "{name}" is a job, so its label {QUORUM_LABEL} has no effect'
        elif partner := partner_of(spec.task):
            yield f'service "{name}" is a sidecar; put the label {QUORUM_LABEL} on service "{partner}" instead'
        elif is_autoscaled(spec):
            yield f'service "{name}" autoscales, so its quorum may lose its majority; give it a fixed number of replicas'
        elif after == 1 and not quorum.is_in_stack:
            yield (
                f'service "{name}" is the only member of its quorum, because services with the same label {QUORUM_LABEL} '
                "form one quorum only within a stack; give it more replicas, or deploy the members as one stack"
            )
    elif 0 < after < before and not is_job(spec):
        yield (
            f'service "{name}" goes from {before} to {after} members at once; '
            "also remove the stopped members from the program's own member list, or the quorum may lose its majority"
        )
