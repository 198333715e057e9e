"""Treats a task and its sidecars (`Task.sidecars`, `Task.partner_id`) as one unit on this node, called a pod.

The main task reports for the whole pod: it is ready only while all its sidecars are ready. A task that replaces an exited
main task may continue its pod. So the pod's shared volumes are named after its first task, and stay as long as a
replacement may reuse them.
"""

import asyncio
from collections.abc import Callable, Iterable

from swarm.rules.task_causes import cause_of
from swarm.specs.networking.networks import partner_of
from swarm.v1 import types_pb2 as types

from agent.tasks import events
from agent.tasks.machine import is_final

type TaskWithStatus = tuple[types.Task, types.TaskStatus]  # the status is the agent's, which is newer than the task's


def pod_id(task: types.Task) -> str:
    """The id of the task's pod. A pod has the id of its first main task, even after that task has been replaced."""
    return task.pod_id or task.id


def needs_healthy_partner(sidecar: types.ServiceSpec) -> bool:
    """Whether the sidecar may start only when the task whose network it joins has passed its health check."""
    healthy = (each.service for each in sidecar.depends_on if each.condition == types.DEPENDENCY_CONDITION_HEALTHY)
    return partner_of(sidecar.task) in healthy


def sidecar_problem(task: types.Task, sidecars: Iterable[TaskWithStatus]) -> str:
    """Why the sidecars of a task are not all ready. Empty if they are."""
    newest = {each.revision_id: (each, status) for each, status in sorted(sidecars, key=_task_creation_order)}
    for revision_id in task.sidecars:
        if revision_id not in newest:
            return "waiting for a sidecar to reach this node"
        sidecar, status = newest[revision_id]
        if status.state != types.TASK_STATE_RUNNING or status.health == types.HEALTH_STATE_UNHEALTHY:
            return f"waiting for sidecar {sidecar.service_name}: {status.error or status.message or 'preparing'}"
    return ""


def pods_needing_shared_volumes(tasks: Iterable[TaskWithStatus]) -> set[str]:
    """The ids of the pods whose shared volumes must stay.

    A pod keeps them while it runs. It also keeps them if its last task exited without a request to stop, because that task
    may be restarted."""
    tasks = sorted(tasks, key=_task_creation_order)
    newest = {(task.service_id, task.slot): (task, status) for task, status in tasks if not task.run}
    restartable = {pod_id(task) for task, status in newest.values() if not _was_stopped_on_request(status)}
    return restartable | {pod_id(task) for task, status in tasks if not is_final(status.state)}


def _was_stopped_on_request(status: types.TaskStatus) -> bool:
    return status.state == types.TASK_STATE_SHUTDOWN and cause_of(status) != types.TASK_CAUSE_HOST_RESTARTED


def _task_creation_order(reported: TaskWithStatus) -> int:
    return reported[0].meta.created_index


class PodReadiness:
    """Combines a task's readiness with that of its sidecars.

    `problem` returns why a sidecar is not ready, or "" if all are ready. `post` gets the task's own readiness events, but gets
    NotReady in place of BecameReady while a sidecar is not ready."""

    def __init__(self, problem: Callable[[], str], post: Callable[[events.Event], None]) -> None:
        self.has_begun = False  # the container runs, and has passed its health check
        self._problem, self._post = problem, post
        self._own: events.Event | None = None
        self._posted: events.Event | None = None
        self._sidecars_ready = asyncio.Event()

    async def wait_for_sidecars(self) -> None:
        """Starts to post the pod's readiness, and waits until all sidecars are ready.

        Call this before waiting for the task's ports, because a sidecar may open them. This wait has no timeout, because each
        sidecar has its own start timeout."""
        self.has_begun = True
        self.post_if_changed()
        await self._sidecars_ready.wait()

    def resume(self, *, is_ready: bool, is_checked: bool) -> None:
        """Starts to track the pod's readiness for a task that is RUNNING already, as after a restart of the agent.

        `is_checked` says that the task has its own readiness check."""
        self.has_begun = True
        self._own = events.BecameReady(is_checked=is_checked) if is_ready or not is_checked else None
        self._posted = self._own if is_ready else None
        self.post_if_changed()

    def update_own_readiness(self, own: events.Event) -> None:
        """Takes a change of the task's own readiness, and posts the readiness of the whole pod."""
        self._own, self._posted = own, None
        self.post_if_changed()

    def post_if_changed(self) -> None:
        """Posts the pod's readiness if it has changed. Call this when a sidecar or the list of them has changed."""
        if not self.has_begun:
            return
        event = self._own
        if not (problem := self._problem()):
            self._sidecars_ready.set()
        elif not isinstance(event, events.NotReady | events.NeverReady):
            event = events.NotReady(problem)
        if event is not None and event != self._posted:
            self._posted = event
            self._post(event)
