"""Docker's client follows an update by listing the tasks that are up to date."""

import json
from pathlib import Path

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, copy_of
from tests.support.docker_api.calls import SwarmClient, ask
from tests.support.managers.api import ServedApi, web


@pytest.mark.parametrize(
    ("constraint", "env", "expected"),
    [("node.role!=worker", [], ["task"]), ("node.role==worker", [], []), ("node.role!=worker", ["A=1"], [])],
)
async def test_a_task_that_an_update_keeps_is_up_to_date(
    tmp_path: Path, constraint: str, env: list[str], expected: list[str]
) -> None:
    with ServedApi(tmp_path / "control.sock") as served:
        old = types.ServiceRevision(id="old", service_id="s", spec=web())
        new = copy_of(old)
        new.id = "new"
        new.spec.task.placement.constraints.append(constraint)
        new.spec.task.container.env.extend(env)
        node = next(iter(served.api.snapshot.nodes))
        task = types.Task(id="task", service_id="s", service_name="web", slot=1, node_id=node.id, revision_id="old")
        task.desired_state = task.status.state = types.TASK_STATE_RUNNING
        service = types.Service(id="s", revision_id="new", spec=new.spec)
        served.commit([Create(each) for each in (service, old, new, task)])

        filters = json.dumps({"service": ["s"], "_up-to-date": ["true"]})
        status, found = await ask(SwarmClient(served).api, "GET", "/tasks", filters=filters)

    assert (status, [each["ID"] for each in found]) == (200, expected)
