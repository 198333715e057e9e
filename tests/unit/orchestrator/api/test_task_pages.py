"""Pages of tasks are made from the slots that they show. Together they must be the whole list, in order."""

import random

import pytest
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.api.lists import list_tasks
from orchestrator.core.store import Create, Snapshot


@pytest.mark.parametrize("seed", range(20))
def test_pages_of_any_size_have_each_task_once_and_in_order(seed):
    rng = random.Random(seed)
    tasks = []
    for number in range(80):
        service = rng.choice(("web", "web-removed", "global", "job"))
        task = types.Task(id=f"t{number}", service_id=service, service_name=service[:3], node_id=f"n{rng.randrange(3)}")
        task.slot = 0 if service == "global" else rng.randrange(1, 13)
        task.run = rng.randrange(1, 4) if service == "job" else 0
        task.meta.created_index = number + 1
        tasks.append(task)
    snapshot = Snapshot().with_changes(map(Create, tasks))
    request, shown = control.ListTasksRequest(page_size=rng.randrange(1, 9)), []
    if seed % 4 == 0:
        request.filters.add(key="node", value="n1")
        tasks = [task for task in tasks if task.node_id == "n1"]
    for _ in tasks:
        page = list_tasks(snapshot, request, 0.0)
        shown += page.tasks
        request.page_token = page.next_page_token
        if not request.page_token:
            break
    assert shown == sorted(
        tasks, key=lambda task: (task.service_name, task.slot or task.node_id, -task.meta.created_index)
    )
