"""The calls that each simple request to a node's API costs, against a real agent and a real manager."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.names import CONTROL_SOCKET, NODE_SOCKET
from swarm.concurrency.retry import Backoff
from swarm.host.sockets import accepts

from agent.node.membership import Membership
from orchestrator.client.target import THIS_HOST, Endpoint
from orchestrator.docker_api.apis import api_of_node
from orchestrator.docker_api.remote import LocalDaemon, ManagersHere, Service
from tests.support.agents.daemons import daemon_of
from tests.support.agents.standalone import Images, Networks, Runtime
from tests.support.docker_api.calls import ask, document
from tests.support.managers.api import ServedApi
from tests.support.waiting import until

WEB = {"Image": "web", "Cmd": ["sh"], "HostConfig": {"NetworkMode": "none"}}
REQUESTS = {
    "HEAD /_ping": [],
    "GET /_ping": [],
    "GET /version": [],
    "GET /containers/json": ["List"],
    "GET /containers/web/json": ["Get"],
    "GET /images/json": ["List"],
    "GET /images/web/json": ["Inspect"],
    "GET /images/web/history": ["Inspect"],
    "GET /volumes": ["List"],
    "GET /volumes/data": ["List"],
    "GET /services": ["ListServices"],
    "GET /tasks": ["ListTasks"],
    "GET /nodes": ["ListNodes"],
    "GET /nodes/m1": ["GetNode"],
    "GET /secrets": ["ListObjects"],
    "GET /secrets/key": ["GetObject"],
    "GET /configs": ["ListObjects"],
    "GET /plugins": ["ListPlugins"],
    "POST /images/web/tag?repo=other": ["Tag"],
    "POST /containers/web/stop": ["Stop"],
    "POST /containers/web/wait": ["Wait"],
    "DELETE /containers/web": ["Remove"],
    "DELETE /secrets/key": ["RemoveObject"],
}


class Host:
    """A node's API, which notes its calls."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._directory, self._socket = directory, directory / "run" / NODE_SOCKET
        self._node = LocalDaemon(Endpoint(THIS_HOST, str(self._socket)))
        self._managers = ManagersHere(self._socket.with_name(CONTROL_SOCKET), self._node)
        self.api = api_of_node(self._managers, self._node)
        self._calls: list[str] = []
        admit = Service._admit

        async def noted(service: Service, name: str, request: Any) -> None:
            self._calls.append(name)
            await admit(service, name, request)

        monkeypatch.setattr(Service, "_admit", noted)

    async def start_agent(self) -> None:
        self._daemon = daemon_of(self._directory)
        self._running = asyncio.create_task(self._daemon.run())
        await until(lambda: accepts(self._socket))

    async def stop_agent(self) -> None:
        self._daemon.stop()
        await self._running

    async def close(self) -> None:
        await self._node.caller.close()
        await self._managers.caller.close()
        await self.stop_agent()

    async def calls_of(self, request: str) -> list[str]:
        self._calls.clear()
        answer = await document(self.api, *request.split())
        body = answer.body if isinstance(answer.body, bytes) else [part async for part in answer.body]
        assert int(answer.status[:3]) < 400, (request, body)
        return self._calls.copy()


@pytest.fixture
async def host(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Host]:
    (tmp_path / "run").mkdir()
    monkeypatch.setattr("agent.daemon.StandaloneNetworks", lambda *_: Networks())
    monkeypatch.setattr("tests.support.agents.fakes.FakeRuntime", Runtime)
    monkeypatch.setattr("tests.support.agents.fakes.FakeImages", Images)
    host = Host(tmp_path, monkeypatch)
    await host.start_agent()
    yield host
    await host.close()


async def test_a_ping_costs_no_call_and_a_simple_request_one(host: Host, tmp_path: Path) -> None:
    with ServedApi(tmp_path / "run" / CONTROL_SOCKET):
        assert await host.calls_of("HEAD /_ping") == ["GetState"]
        assert (await ask(host.api, "POST", "/containers/create?name=web", WEB)).status == 201
        assert (await ask(host.api, "POST", "/volumes/create", {"Name": "data"})).status == 201
        assert (await ask(host.api, "POST", "/secrets/create", {"Name": "key", "Data": "eA=="})).status == 201

        assert {request: await host.calls_of(request) for request in REQUESTS} == REQUESTS


async def test_the_shorter_lists_of_the_agent_have_what_the_responses_need(host: Host) -> None:
    for name in ("data", "database"):
        await ask(host.api, "POST", "/volumes/create", {"Name": name})
    await ask(host.api, "POST", "/containers/create?name=web", WEB)
    await ask(host.api, "POST", "/containers/web/start")

    assert (await ask(host.api, "GET", "/info")).json["ContainersRunning"] == 1
    assert [each["Name"] for each in (await ask(host.api, "GET", "/volumes")).json["Volumes"]] == ["data", "database"]
    assert (await ask(host.api, "GET", "/volumes/data")).json["Name"] == "data"
    assert (await ask(host.api, "GET", "/volumes/dat")).status == 404


async def test_a_ping_fails_without_the_agent_and_asks_the_next_one(host: Host) -> None:
    await host.calls_of("HEAD /_ping")
    await host.stop_agent()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("orchestrator.client.failover.BACKOFF", Backoff(first=1e9, maximum=1e9))  # no second round
        assert (await ask(host.api, "GET", "/_ping")).status == 503

    await host.start_agent()
    assert "GetState" in await host.calls_of("HEAD /_ping")
    assert await host.calls_of("HEAD /_ping") == []


async def test_an_agent_that_publishes_nothing_is_asked_each_time(host: Host, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Membership, "published_state", Membership.local_state)

    assert [await host.calls_of("HEAD /_ping") for _ in range(2)] == [["GetState"], ["GetState"]]
