"""The store keeps count of each service's running tasks, so that lists need not look at every task."""

import random

from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Remove, SetDesiredState, SetTaskStatus, Snapshot, kinds
from orchestrator.core.store.states import is_healthy, is_live

STATES = (types.TASK_STATE_STARTING, types.TASK_STATE_RUNNING, types.TASK_STATE_RUNNING, types.TASK_STATE_FAILED)


def test_the_counts_follow_every_change() -> None:
    rng = random.Random(1)
    snapshot = Snapshot()
    for number in range(600):
        task_id = f"t{rng.randrange(40)}"
        if task_id not in snapshot.tasks:
            task = types.Task(id=task_id, service_id=f"s{rng.randrange(3)}", slot=number, node_id="n", desired_state=80)
            change: object = Create(task)
        elif rng.random() < 0.1:
            change = Remove(kinds.TASK, task_id)
        elif rng.random() < 0.2:
            change = SetDesiredState(task_id, types.TASK_STATE_SHUTDOWN)
        else:
            health = rng.choice((types.HEALTH_STATE_HEALTHY, types.HEALTH_STATE_UNHEALTHY))
            change = SetTaskStatus(task_id, types.TaskStatus(state=rng.choice(STATES), health=health))
        snapshot = snapshot.with_changes([change])  # type: ignore[list-item]
        for service_id in ("s0", "s1", "s2"):
            tasks = [task for task in snapshot.tasks.of_service(service_id) if is_live(task)]
            running = [task for task in tasks if task.status.state == types.TASK_STATE_RUNNING]
            assert snapshot.tasks.count_running_and_healthy(service_id) == (len(running), sum(map(is_healthy, running)))
