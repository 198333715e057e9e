"""Remembers the former names of hosts.

A task that was created before its host was renamed may stay on that host, although its placement constraint asks for the
old host name.
"""

from swarm.basics.clock import seconds_of, timestamp
from swarm.specs.scheduling.constraints import HOST_NAME, Constraint
from swarm.v1.types_pb2 import Node, Task

MAX_FORMER_NAMES = 8


def record_former_host_name(node: Node, name: str, now: float) -> None:
    """Adds `name` to the former names of `node`, unless its host still has that name."""
    if name not in ("", node.description.hostname):
        others = [each for each in node.former_names if each.name != name][1 - MAX_FORMER_NAMES :]
        del node.former_names[:]
        node.former_names.extend([*others, Node.FormerName(name=name, until=timestamp(now))])


def matches_former_host_name(node: Node, constraint: Constraint, since: float = 0.0) -> bool:
    """Whether the constraint asks for a name that the host has given up after the wall-clock time `since`."""
    names = (each.name.casefold() for each in node.former_names if seconds_of(each.until) >= since)
    return constraint.key == HOST_NAME and constraint.equal and constraint.value.casefold() in names


def meets_constraint_now_or_before_rename(node: Node, task: Task, constraint: Constraint) -> bool:
    """Whether the node meets the constraint now, or met it until its host was renamed after the task's creation."""
    return constraint.allows(node) or matches_former_host_name(node, constraint, seconds_of(task.meta.created_at))
