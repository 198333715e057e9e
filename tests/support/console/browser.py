"""A browser for the dashboard's site, without a network."""

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

import pytest
from swarm.http.messages import Document, MultiMap, Request, sent
from swarm.v1 import control_pb2 as control

from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.console.guard import Guard
from orchestrator.console.site import UserSite
from tests.support.managers.api import ServedApi, web

HOST = "127.0.0.1:8080"
FRONT = "/place/"


class Browser:
    """Sends requests to the site, with the cookie that it got."""

    def __init__(self, guard: Guard, site: UserSite) -> None:
        self.handle = partial(guard.handle, site)
        self.headers = {"host": HOST}

    async def open(self, link: str) -> Document:
        parts = urlsplit(link)
        answer = await self.get(parts.path.removeprefix(FRONT), **dict([parts.query.split("=", 1)]))
        if "Set-Cookie" in answer.headers:
            self.headers["cookie"] = answer.headers["Set-Cookie"].partition(";")[0]
        return answer

    async def get(self, path: str, **query: str) -> Document:
        return await self.handle(Request("GET", FRONT + path, MultiMap(query), MultiMap(self.headers)))

    async def ask(self, **form: str) -> Document:
        """The page that follows a button."""
        moved = await self.get("change", **form)
        return await self.get("change", **dict(parse_qsl(urlsplit(moved.headers["Location"]).query)))

    async def post(self, path: str, origin: str = f"http://{HOST}", **form: str) -> Document:
        headers = {**self.headers, "origin": origin}
        return await self.handle(
            Request("POST", FRONT + path, MultiMap(), MultiMap(headers), sent(urlencode(form).encode()))
        )


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock") as served:
        served.call("CreateService", control.CreateServiceRequest(spec=web()))
        yield served


@pytest.fixture
def guard() -> Guard:
    tokens = iter(("link", "session", "place"))
    return Guard(lambda: next(tokens))


@pytest.fixture
def browser(served: ServedApi, guard: Guard) -> Browser:
    return Browser(guard, UserSite(lambda: Session(Target(host=served.host).find()), now=served.api.clock.wall))
