"""Docker's API shows the tasks of all nodes as containers."""

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Create, Update
from orchestrator.docker_api.router import DockerApi
from tests.support.docker_api.calls import SwarmClient, ask
from tests.support.managers.api import ServedApi, web


@pytest.fixture
def api(tmp_path: Path) -> Iterator[DockerApi]:
    """A swarm with a running task, one that failed, and one without a container."""
    with ServedApi(tmp_path / "control.sock") as served:
        service = types.Service(id="s", revision_id="r", spec=web())
        service.spec.task.container.labels["team"] = "shop"
        service.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
        node = next(iter(served.api.snapshot.nodes))
        network = types.Network(id="n", spec=types.NetworkSpec(name="front"))
        named = types.Node()
        named.CopyFrom(node)
        named.spec.name = "alpha"
        changes: list[Any] = [
            Update(named),
            Create(network),
            Create(service),
            Create(types.ServiceRevision(id="r", service_id="s", spec=service.spec)),
        ]
        states = {"up": types.TASK_STATE_RUNNING, "down": types.TASK_STATE_FAILED, "new": types.TASK_STATE_PENDING}
        for slot, (name, state) in enumerate(states.items(), 1):
            task = types.Task(
                id=f"{name}-task", service_id="s", service_name="web", slot=slot, node_id=node.id, revision_id="r"
            )
            task.status.state, task.status.health = state, types.HEALTH_STATE_HEALTHY
            task.attachments.add(network_id="n", address=f"10.0.0.{slot + 4}/24")
            task.host_ports.add(target_port=80, published_port=8079 + slot)
            task.status.container.container_id = "" if name == "new" else task.id
            task.status.container.exit_code = 3 if name == "down" else 0
            changes.append(Create(task))
        served.commit(changes)
        yield SwarmClient(served).api


async def listed(api: DockerApi, **query: str) -> list[str]:
    status, found = await ask(api, "GET", "/v1.45/containers/json", **query)
    assert status == 200, found
    return [each["Id"] for each in found]


async def test_the_list_has_what_runs_and_on_demand_what_exited(api: DockerApi) -> None:
    assert await listed(api) == ["up-task"]
    assert set(await listed(api, all="1")) == {"up-task", "down-task"}
    assert await listed(api, limit="-1") == ["up-task"], "docker-py sends -1 for no limit"
    _, (up,) = await ask(api, "GET", "/containers/json")
    assert (up["Names"], up["State"], up["Status"][-9:]) == (["/web.1.up-task"], "running", "(healthy)")


@pytest.mark.parametrize(
    ("filters", "found"),
    [
        ({"name": ["web.1"]}, ["up-task"]),
        ({"name": ["^/web.1.up-task$"]}, ["up-task"]),
        ({"name": [r"^web\.[0-9]\.up"]}, ["up-task"]),
        ({"name": ["^eb"]}, []),
        ({"exited": ["3"]}, ["down-task"]),
        ({"exited": ["0"]}, []),
        ({"network": ["front"], "volume": ["data"]}, ["up-task"]),
        ({"network": ["n"], "volume": ["/data"]}, ["up-task"]),
        ({"network": ["other"]}, []),
        ({"status": ["exited"]}, ["down-task"]),
        ({"label": ["team=shop", "com.docker.swarm.service.name=web"]}, ["up-task"]),
        ({"label": ["team=shop", "team=other"]}, []),
        ({"id": ["up"], "ancestor": ["nginx:1"], "health": ["healthy"], "is-task": ["true"]}, ["up-task"]),
        ({"ancestor": ["nginx"]}, []),
        ({"name": ["other"]}, []),
        ({"node": ["alpha"]}, ["up-task"]),  # the name that a user gave the node
    ],
)
async def test_filters(api: DockerApi, filters: dict[str, list[str]], found: list[str]) -> None:
    assert await listed(api, filters=json.dumps(filters)) == found


async def test_a_container_has_a_name_an_id_and_a_beginning_of_its_id(api: DockerApi) -> None:
    for reference in ("web.1.up-task", "web.1", "up-task", "up"):
        status, found = await ask(api, "GET", f"/containers/{reference}/json")
        assert (status, found["Id"], found["State"]["Running"]) == (200, "up-task", True)
    assert found["NetworkSettings"]["Ports"] == {"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}]}
    _, ended = await ask(api, "GET", "/containers/down-task/json")
    assert (ended["State"]["Status"], ended["State"]["ExitCode"]) == ("exited", 3)


@pytest.mark.parametrize(
    ("request_line", "body", "status", "sentence"),
    [
        ("GET /containers/none/json", None, 404, "No such container: none"),
        ("GET /containers/other.up/json", None, 404, "No such container: other.up"),  # though a task's id begins so
        ("GET /images/web/json", None, 404, "No such image"),  # so that `docker inspect web` finds the service
        ("GET /volumes/web", None, 404, "No such image or volume"),
        ("POST /containers/none/exec", {"Cmd": ["sh"]}, 404, "No such container: none"),
        ("POST /containers/down-task/exec", {"Cmd": ["sh"]}, 409, "container web.2.down-task is not running"),
        ("POST /containers/up-task/exec", {}, 400, "No exec command specified"),
        ("POST /containers/up-task/exec", {"Cmd": ["sh"], "Magic": True}, 400, "does not know Magic"),
        ("POST /containers/up-task/exec", {"Cmd": 5}, 400, "the command: a value has the wrong type"),
        ("GET /exec/none/json", None, 404, "No such exec instance: none"),
        ("GET /containers/down-task/stats", None, 409, "is not running"),
        ("POST /containers/create", {"Image": "x"}, 501, "`docker service`"),
        ("POST /containers/up-task/stop", None, 501, "`docker service`"),
    ],
)
async def test_refusals(api: DockerApi, request_line: str, body: Any, status: int, sentence: str) -> None:
    method, path = request_line.split()
    found, answer = await ask(api, method, path, body)
    assert (found, sentence in answer["message"]) == (status, True), answer
    for wrong in ('{"size": ["1"]}', '{"name": ["("]}'):
        assert (await ask(api, "GET", "/containers/json", filters=wrong))[0] == 400


async def test_a_command_is_known_before_it_starts(api: DockerApi) -> None:
    status, made = await ask(
        api, "POST", "/containers/web.1/exec", {"Cmd": ["ls", "-l"], "Tty": True, "User": "me", "Container": "web.1"}
    )
    assert status == 201
    _, found = await ask(api, "GET", f"/exec/{made['Id']}/json")
    assert (found["ContainerID"], found["Running"], found["ExitCode"]) == ("up-task", False, None)
    assert found["ProcessConfig"] == {
        "tty": True, "entrypoint": "ls", "arguments": ["-l"], "privileged": False, "user": "me",
    }  # fmt: skip
