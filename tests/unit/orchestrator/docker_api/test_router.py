"""Requests find their handlers, and responses look like Docker's."""

import json
from collections.abc import AsyncGenerator
from typing import Any

import pytest
from swarm.basics.errors import Conflict, NotFound, Unavailable
from swarm.http.messages import Document, HttpError

from orchestrator.docker_api.call import Call
from orchestrator.docker_api.router import DockerApi, HttpRoutes, raw_stream, streamed
from tests.support.docker_api.calls import api_with, ask, document

routes = HttpRoutes()


@routes.add("GET", "/containers/{name}/json")
async def container(call: Call) -> dict[str, Any]:
    return {"Id": call.name, "Api": call.api, "Size": call.flag("size"), "Filters": call.filters(("label",))}


@routes.add("GET", "/images/{image}/json")
async def image(call: Call) -> str:
    return call.name


@routes.add("POST", "/containers/create", status=201)
async def create(call: Call) -> Any:
    return (await call.json()).get("Image")


@routes.add("DELETE", "/containers/{name}", status=204)
async def remove(call: Call) -> None:
    errors: dict[str, Exception] = {
        "gone": NotFound("No such container: gone"),
        "busy": Conflict("it runs"),
        "lost": Unavailable("swarmd does not answer"),
        "same": HttpError("304 Not Modified", ""),
        "bug": KeyError("x"),
    }
    if call.name in errors:
        raise errors[call.name]


@routes.add("GET", "/events")
async def events(call: Call) -> Document:
    async def parts() -> AsyncGenerator[bytes]:
        if call.flag("wrong"):
            raise NotFound("nothing there")
        yield b""
        yield b"one"
        raise Unavailable("swarmd ended")

    return await streamed(parts())


@pytest.fixture
def api() -> DockerApi:
    return api_with(routes)


async def test_paths_have_versions_and_names(api: DockerApi) -> None:
    found = await ask(api, "GET", "/v1.41/containers/web/json?size=1", filters='{"label": {"a=b": true}}')
    assert found == (200, {"Id": "web", "Api": [1, 41], "Size": True, "Filters": {"label": ["a=b"]}})
    assert (await ask(api, "GET", "/containers/web/json?size=None")).json["Size"] is False
    assert (await ask(api, "GET", "/v1.53/containers/web/json")).json["Api"] == [1, 45]
    assert (await ask(api, "GET", "/images/team/web:1/json")).json == "team/web:1"
    assert await ask(api, "POST", "/containers/create", {"image": "web"}) == (201, "web")


@pytest.mark.parametrize(
    ("request_line", "status", "sentence"),
    [
        ("GET /v1.23/containers/web/json", 400, "client version 1.23 is too old"),
        ("GET /containers/web/json?filters=5", 400, "filters: a value has the wrong type"),
        ('GET /containers/web/json?filters={"x":["y"]}', 400, "invalid filter 'x'"),
        ("GET /nowhere", 404, "page not found"),
        ("PUT /containers/create", 404, "page not found"),
        ("DELETE /containers/gone", 404, "No such container: gone"),
        ("DELETE /containers/busy", 409, "it runs"),
        ("DELETE /containers/lost", 503, "swarmd does not answer"),
        ("DELETE /containers/bug", 500, "failed unexpectedly (KeyError)"),
        ("GET /events?wrong=1", 404, "nothing there"),
    ],
)
async def test_refusals_are_json_with_a_sentence(api: DockerApi, request_line: str, status: int, sentence: str) -> None:
    method, path = request_line.split(" ", 1)
    found = await ask(api, method, path)
    assert found.status == status and sentence in found.json["message"]


async def test_responses_without_a_body(api: DockerApi) -> None:
    assert await ask(api, "DELETE", "/containers/web") == (204, None)
    assert await ask(api, "DELETE", "/containers/same") == (304, None)


async def test_a_stream_is_cut_off_by_a_late_error(api: DockerApi) -> None:
    answer = await document(api, "GET", "/events")
    assert answer.content_type == "application/json" and answer.headers["Api-Version"] == "1.45"
    assert not isinstance(answer.body, bytes)
    assert [await anext(answer.body), await anext(answer.body)] == [b"", b"one"]
    with pytest.raises(Unavailable):
        await anext(answer.body)


@pytest.mark.parametrize(
    ("path", "headers", "terminal", "status", "kind"),
    [
        ("/attach", {"upgrade": "tcp"}, False, "101 UPGRADED", "multiplexed"),
        ("/attach", {}, True, "200 OK", "raw"),
        ("/v1.41/attach", {}, False, "200 OK", "raw"),
    ],
)
async def test_a_connection_is_handed_over(
    path: str, headers: dict[str, str], terminal: bool, status: str, kind: str
) -> None:
    own = HttpRoutes()

    @own.add("POST", "/attach")
    async def attach(call: Call) -> Document:
        async def carry(_: Any) -> None: ...

        return raw_stream(call, carry, terminal=terminal)

    answer = await document(api_with(own), "POST", path, headers=headers)
    assert (answer.status, answer.content_type) == (status, f"application/vnd.docker.{kind}-stream")
    assert ("Upgrade" in answer.headers) == bool(headers)


async def test_large_requests_are_refused_with_a_sentence(api: DockerApi) -> None:
    long = await ask(api, "POST", "/containers/create", {"Image": "x" * (17 << 20)})
    assert long.status == 413 and "body is longer than" in long.json["message"]
    many = await ask(api, "POST", "/containers/create", {"Image": "web", "Cmd": [{}] * 300_000})
    assert many.status == 400 and "more than 200000 values" in many.json["message"]
    assert await ask(api, "POST", "/containers/create", {"Image": "web", "Env": ['{",' * 300_000]}) == (201, "web")
    filtered = await ask(api, "GET", "/containers/web/json", filters=json.dumps({"label": ["a"] * 20_000}))
    assert filtered.status == 400 and "more than 10000 values" in filtered.json["message"]
