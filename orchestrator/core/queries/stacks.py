"""Finds the stacks, and the services of a stack."""

from collections.abc import Container

from swarm.basics.names import STACK_LABEL
from swarm.v1.types_pb2 import Service

from orchestrator.core.store import Snapshot, kinds


def services_of(snapshot: Snapshot, stack: str) -> list[Service]:
    """The services of a stack, sorted by name, except those that are being removed."""
    found = (each for each in snapshot.services.in_stack(stack) if not each.removing)
    return sorted(found, key=lambda service: service.spec.name)


def services_in_same_stack(snapshot: Snapshot, service: Service) -> list[Service]:
    """All services of this service's stack, including itself. Only the service itself if it has no stack."""
    stack = service.spec.labels.get(STACK_LABEL)
    return services_of(snapshot, stack) if stack else [service]


def stack_names(snapshot: Snapshot) -> set[str]:
    """The names of all stacks: those with services or past releases, and those set to deploy from Git or from image tags."""
    stored = [each.spec.name for each in snapshot.table(kinds.STACK)]
    stored += (each.spec.name for each in snapshot.table(kinds.SOURCE))
    return {*stored, *(each.spec.labels.get(STACK_LABEL, "") for each in snapshot.services)} - {""}


def longest_stack_prefix_of(stacks: Container[str], name: str, separators: str = "_") -> str:
    """The longest of the `stacks` that is a prefix of `name`, followed by a separator. Empty if there is none."""
    beginnings = (name[:end] for end, character in enumerate(name) if character in separators)
    return max((each for each in beginnings if each in stacks), key=len, default="")
