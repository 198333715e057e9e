"""A node's containers include those of its tasks."""

from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest
from swarm.basics.errors import NoSuchContainer
from swarm.basics.ids import container_id
from swarm.v1 import containers_pb2 as containers

from orchestrator.docker_api.apis import api_of_node
from orchestrator.docker_api.remote import RemoteManagers
from orchestrator.docker_api.router import DockerApi
from tests.support.docker_api.calls import ask

TASK = "7zq1n4wq2ylc0t3x5vbb8h6ek"
NAME = f"web.1.{TASK}"
OWN = "ab" * 32


class Engine:
    """`NodeContainers` with a standalone container and a task."""

    def __init__(self) -> None:
        self.references: list[str] = []

    def _known(self, request: Any) -> list[containers.LocalContainer]:
        running = containers.LOCAL_CONTAINER_STATE_RUNNING
        task = containers.LocalContainer(id=TASK, task_id=TASK, name=NAME, state=running)
        own = containers.LocalContainer(id=OWN, name="mine", state=running)
        return [own, task] if request.tasks else [own]

    async def List(self, request: Any) -> containers.ListContainersResponse:
        return containers.ListContainersResponse(containers=self._known(request))

    async def Get(self, request: Any) -> containers.LocalContainer:
        for each in self._known(request):
            if each.name == request.reference:
                return each
        raise NoSuchContainer(f"No such container: {request.reference}")

    async def _change(self, request: Any, timeout: float = 0) -> containers.LocalContainer:
        if request.reference not in (TASK, "mine"):
            raise NoSuchContainer(f"No such container: {request.reference}")
        self.references.append(request.reference)
        return containers.LocalContainer()

    ReportEvent = AsyncMock()
    Start = Stop = Restart = Signal = Pause = Unpause = Rename = Remove = _change


def api_of(engine: Engine) -> DockerApi:
    node: Any = SimpleNamespace(containers=engine)
    return api_of_node(RemoteManagers(lambda: []), node)


async def test_a_task_has_the_same_id_of_64_digits_everywhere() -> None:
    api, ids = api_of(Engine()), [OWN, container_id(TASK)]
    assert [each["Id"] for each in (await ask(api, "GET", "/containers/json")).json] == ids
    assert [each["Id"] for each in (await ask(api, "GET", "/system/df?type=container")).json["Containers"]] == ids
    assert (await ask(api, "GET", f"/containers/{NAME}/json")).json["Id"] == container_id(TASK)
    command = (await ask(api, "POST", f"/containers/{NAME}/exec", {"Cmd": ["ls"]})).json["Id"]
    assert (await ask(api, "GET", f"/exec/{command}/json")).json["ContainerID"] == container_id(TASK)


@pytest.mark.parametrize("action", ["start", "stop", "restart", "kill", "pause", "unpause", "rename?name=x", ""])
async def test_changes_name_a_task_by_its_id(action: str) -> None:
    engine = Engine()
    method, suffix = ("POST", f"/{action}") if action else ("DELETE", "")
    for name in (NAME, "mine", "none"):
        status, _ = await ask(api_of(engine), method, f"/containers/{name}{suffix}")
    assert (engine.references, status) == ([TASK, "mine"], 404)
