"""Asks an API without a network."""

import json
from typing import Any, NamedTuple
from urllib.parse import parse_qsl

from swarm.http.messages import Document, MultiMap, Request, sent

from orchestrator.client.target import Endpoint
from orchestrator.docker_api.apis import api_of_swarm
from orchestrator.docker_api.remote import RemoteManagers
from orchestrator.docker_api.router import DockerApi, HttpRoutes
from tests.support.managers.api import ServedApi


class SwarmClient:
    """Asks the API of a swarm whose managers are real."""

    def __init__(self, served: ServedApi) -> None:
        self.served = served
        endpoint = Endpoint("m1", served.host.removeprefix("unix://"))
        self.api = api_of_swarm(RemoteManagers(lambda: [endpoint]))

    async def ask(self, method: str, path: str, body: Any = None, headers: Any = None, **query: str) -> Answer:
        return await ask(self.api, method, path, body, headers, **query)

    async def document(self, method: str, path: str, body: Any = None, headers: Any = None, **query: str) -> Document:
        return await document(self.api, method, path, body, headers, **query)


class Answer(NamedTuple):
    status: int
    json: Any


def api_with(routes: HttpRoutes, node: Any = None) -> DockerApi:
    """An API with a fake node, whose services are objects with asynchronous methods."""
    return DockerApi([routes], RemoteManagers(lambda: []), node)


async def document(
    api: DockerApi, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None, **query: str
) -> Document:
    path, _, rest = path.partition("?")
    content = b"" if body is None else json.dumps(body).encode()
    pairs = MultiMap([*parse_qsl(rest), *query.items()])
    return await api.answer(
        Request(method, path, pairs, MultiMap({"content-type": "application/json", **(headers or {})}), sent(content))
    )


async def ask(
    api: DockerApi, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None, **query: str
) -> Answer:
    answer = await document(api, method, path, body, headers, **query)
    assert isinstance(answer.body, bytes)
    return Answer(int(answer.status[:3]), json.loads(answer.body) if answer.body else None)
