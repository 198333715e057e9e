"""The containers of a task: its own, and those of its `pre_start` steps."""

from __future__ import annotations

from swarm.v1.types_pb2 import ContainerSpec, TaskSpec


def containers_of(task: TaskSpec) -> tuple[ContainerSpec, ...]:
    return (task.container, *task.pre_start)


def image_users(task: TaskSpec) -> tuple[ContainerSpec, ...]:
    """The container, and the steps that name an image of their own."""
    return (task.container, *(step for step in task.pre_start if step.image))
