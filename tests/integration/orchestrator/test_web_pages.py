"""Docker's API takes JSON from `curl -d`, but not from a web page, which can send the same `Content-Type`."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import pytest
from playwright.sync_api import sync_playwright
from swarm.http.messages import Document, Request
from swarm.http.server import HttpServer

from orchestrator.core.store import kinds
from orchestrator.docker_api.apis import LIMITS
from tests.support.chromium import CHROMIUM
from tests.support.docker_api.calls import SwarmClient
from tests.support.managers.api import ServedApi

pytestmark = pytest.mark.slow
BODY = '{"Name": "planted", "Data": "eA=="}'
# A plain form sends NAME=VALUE, so the first `=` of the body is the one between them.
NAME, _, VALUE = BODY.partition("=")
PAGE = f"<form method=post enctype=text/plain><input name='{NAME}' value='{VALUE}'></form>"
FORM = "([url]) => { document.forms[0].action = url; document.forms[0].submit() }"
FETCH = "([url, body, type]) => { fetch(url, {method: 'POST', mode: 'no-cors', body: new Blob([body], {type})}) }"


class Servers(NamedTuple):
    managers: ServedApi
    create_url: str
    page_url: str

    def configs(self) -> list[str]:
        return [each.spec.name for each in self.managers.api.snapshot.table(kinds.CONFIG)]


async def page(_: Request) -> Document:
    return Document(PAGE.encode(), "text/html")


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with ServedApi(tmp_path / "control.sock") as managers, ExitStack() as stack:
        api, site = (HttpServer(answer, LIMITS) for answer in (SwarmClient(managers).api.answer, page))
        for server in (api, site):
            managers.run(server.start("127.0.0.1", 0))
            stack.callback(lambda server=server: managers.run(server.stop()))
        yield Servers(managers, f"http://127.0.0.1:{api.port}/configs/create", f"http://127.0.0.1:{site.port}/")


def test_a_web_page_changes_nothing(servers: Servers) -> None:
    kinds = ("", "text/plain", "application/x-www-form-urlencoded", "application/json")
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        tab = browser.new_page()
        for script, kind in (*((FETCH, kind) for kind in kinds), (FORM, "")):
            tab.goto(servers.page_url)
            with tab.expect_response(servers.create_url) as sent:
                tab.evaluate(script, [servers.create_url, BODY, kind])
            assert (sent.value.status, servers.configs()) == (400, []), (script, kind)
        assert "unsupported Content-Type" in sent.value.text()
        browser.close()


@pytest.mark.parametrize("flags", [(), ("-H", "Content-Type:")], ids=["a form's", "none"])
def test_curl_needs_no_content_type(servers: Servers, flags: tuple[str, ...]) -> None:
    command = ["curl", "-sS", "--noproxy", "*", *flags, "-d", BODY, servers.create_url]
    answer = subprocess.run(command, capture_output=True, text=True, timeout=30, check=True)
    assert servers.configs() == ["planted"], answer.stdout
