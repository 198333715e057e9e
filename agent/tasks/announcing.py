"""The events of a task's container, in Docker's words. Proxies and log collectors watch them. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarm.names import task_labels
from swarm.v1 import types_pb2 as types

from agent.tasks.machine import is_final

_HEALTH = {types.HEALTH_STATE_HEALTHY: "healthy", types.HEALTH_STATE_UNHEALTHY: "unhealthy"}


def container_events(
    task: types.Task, box: types.ContainerSpec, before: types.TaskStatus, now: types.TaskStatus
) -> Iterator[tuple[str, dict[str, str]]]:
    """What happened between two statuses: each action with its attributes."""
    labels = task_labels(task)
    attributes = {**box.labels, **labels, "image": box.image, "name": labels["com.docker.swarm.task.name"]}
    if now.container.pid and not before.container.pid:
        yield "create", attributes
        yield "start", attributes
    if now.health != before.health and now.health in _HEALTH:
        yield f"health_status: {_HEALTH[now.health]}", attributes
    if before.container.pid and is_final(now.state) and not is_final(before.state):
        yield "die", {**attributes, "exitCode": str(now.container.exit_code)}
        yield "destroy", attributes
