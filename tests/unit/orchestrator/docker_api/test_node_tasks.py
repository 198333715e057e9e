"""A node's containers include those of its tasks."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest
from swarm.errors import NotFound
from swarm.ids import container_id
from swarm.v1 import containers_pb2 as containers
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import ListLocalTasksResponse

from orchestrator.docker_api.node.containers import routes
from orchestrator.docker_api.node_tasks import ContainersWithTasks
from orchestrator.docker_api.router import DockerApi
from tests.unit.orchestrator.docker_api.support import api_with, ask

TASK = "7zq1n4wq2ylc0t3x5vbb8h6ek"
OWN = "ab" * 32


class Engine:
    async def List(self, _: Any) -> containers.ListContainersResponse:
        return containers.ListContainersResponse(containers=[containers.LocalContainer(id=OWN, name="mine", state=2)])

    async def Get(self, request: containers.ContainerRequest) -> containers.LocalContainer:
        raise NotFound(f"No such container: {request.reference}")

    async def Pause(self, request: containers.ContainerRequest) -> containers.LocalContainer:
        raise NotFound(f"No such container: {request.reference}")


class Membership:
    async def ListTasks(self, _: Any) -> ListLocalTasksResponse:
        found = ListLocalTasksResponse(networks=[types.Network(id="n", spec=types.NetworkSpec(name="front"))])
        one = found.tasks.add()
        one.task.id, one.task.service_name, one.task.service_id, one.task.slot = TASK, "web", "s", 1
        one.task.attachments.add(network_id="n", address="10.0.0.5/24")
        one.task.status.state = types.TASK_STATE_RUNNING
        one.spec.task.container.image = "nginx:1"
        return found


@pytest.fixture
def api() -> DockerApi:
    fake: Any = ContainersWithTasks(Engine(), Membership())  # type: ignore[arg-type]
    return api_with(routes, SimpleNamespace(containers=fake))


async def test_tasks_are_listed_with_ids_as_long_as_those_of_others(api: DockerApi) -> None:
    _, found = await ask(api, "GET", "/containers/json")
    assert {each["Names"][0]: len(each["Id"]) for each in found} == {"/mine": 64, f"/web.1.{TASK}": 64}
    _, found = await ask(api, "GET", "/containers/json", filters='{"is-task": ["true"]}')
    assert [each["NetworkSettings"]["Networks"]["front"]["IPAddress"] for each in found] == ["10.0.0.5"]


async def test_a_task_is_found_by_its_name_and_both_ids_and_left_alone(api: DockerApi) -> None:
    for reference in (f"web.1.{TASK}", TASK[:12], container_id(TASK)[:12]):
        status, found = await ask(api, "GET", f"/containers/{reference}/json")
        assert (status, found["Id"], found["Config"]["Image"]) == (200, container_id(TASK), "nginx:1")
    assert (await ask(api, "GET", "/containers/none/json")).status == 404
    status, refused = await ask(api, "POST", f"/containers/{TASK}/pause")
    assert status == 409 and "belongs to a service" in refused["message"]
    assert (await ask(api, "POST", "/containers/none/pause")).status == 404
