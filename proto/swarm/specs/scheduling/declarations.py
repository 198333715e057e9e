"""What the labels of a service declare about its program. Docker's clients can set labels too.

A label counts on the service, where `deploy.labels` of a Compose file puts it, and on its container.
"""

from typing import NamedTuple

from swarm.basics.names import QUORUM_LABEL, SINGLETON_LABEL, STACK_LABEL
from swarm.v1.types_pb2 import ServiceSpec

ON = ("true", "1", "yes")
OFF = ("", "false", "0", "no")


def text_of(spec: ServiceSpec, key: str) -> str:
    """The value of a label of the service or its container. Empty if it is not set."""
    return spec.labels.get(key) or spec.task.container.labels.get(key, "")


def label_of(spec: ServiceSpec, key: str) -> bool | None:
    """A switch among the labels of the service or its container. None if it is not set."""
    said = text_of(spec, key)
    return said.lower() in ON if said else None


def is_singleton(spec: ServiceSpec) -> bool:
    """Whether no slot of the service may ever run twice at the same time."""
    return bool(label_of(spec, SINGLETON_LABEL))


class Quorum(NamedTuple):
    """Identifies the services whose tasks replicate each other, and need a majority to work."""

    owner: str  # their stack, or the one service that has no stack
    name: str
    is_in_stack: bool


def quorum_of(spec: ServiceSpec) -> Quorum | None:
    """The quorum whose members the service's tasks are. None if it declares none.

    The label of a stack counts only with the stack's prefix, because teams own names and anybody can write labels."""
    name = text_of(spec, QUORUM_LABEL)
    if name.lower() in OFF:
        return None
    stack = spec.labels.get(STACK_LABEL)
    if stack and spec.name.startswith(f"{stack}_"):
        return Quorum(stack, name, is_in_stack=True)
    return Quorum(spec.name, name, is_in_stack=False)


def keep_quorum(restored: ServiceSpec, running: ServiceSpec) -> bool:
    """Keeps a service in its quorum through a rollback, whose members would otherwise restart together.

    Changes `restored` if necessary, and says whether it did. The label goes on the service, so it replaces no task."""
    quorum = quorum_of(running)
    if quorum is None or quorum_of(restored) is not None:
        return False
    restored.labels[QUORUM_LABEL] = quorum.name
    return True
