"""Stale confirmations, reloads and double clicks in Chromium. The servers run in this process, behind a slow network."""

import asyncio
import secrets
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect, sync_playwright
from swarm.basics.clock import SystemClock
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.http.messages import Document, Request
from swarm.http.server import HttpServer
from swarm.specs.https.console import ConsoleSettings

from orchestrator.client.login.addresses import parse_address
from orchestrator.client.login.connection import find_port
from orchestrator.console.access.__main__ import LIMITS
from orchestrator.console.access.gate import Gate
from orchestrator.console.access.managers import ManagerEndpoints
from orchestrator.console.guard import Guard
from orchestrator.console.site import UserSite
from tests.support.chromium import CHROMIUM
from tests.support.cli.releases import COMPOSE, SECOND, Swarm, swarm
from tests.support.console.changes import STALE, content_of_key, image, prepare, sites
from tests.support.managers.certificates import TestAuthority
from tests.support.managers.two_managers import Swarm as RealSwarm
from tests.support.managers.two_managers import two_managers

__all__ = ["sites", "swarm"]
pytestmark = pytest.mark.slow
DELAY = 0.5  # seconds for the response to a POST, so that the second click comes before it
TIMEOUT = 30_000  # milliseconds


@pytest.fixture
def page() -> Iterator[Page]:
    flags = ["--no-sandbox", "--no-proxy-server", "--host-resolver-rules=MAP console.test 127.0.0.1"]
    with (
        sync_playwright() as playwright,
        closing(playwright.chromium.launch(executable_path=CHROMIUM, args=flags)) as browser,
    ):
        expect.set_options(timeout=TIMEOUT)
        yield browser.new_page(ignore_https_errors=True)
        expect.set_options(timeout=None)


@pytest.fixture
def real(tmp_path: Path) -> Iterator[RealSwarm]:
    """It must start before Playwright, which occupies the thread's event loop."""
    with two_managers(tmp_path) as started:
        yield started


@contextmanager
def serving(
    swarm: Swarm, handle: Callable[[Request], Awaitable[Document]], tls: ssl.SSLContext | None = None
) -> Iterator[tuple[int, list[str]]]:
    """Yields the port, and the paths of all POSTs."""
    posted = []

    async def slowly(request: Request) -> Document:
        response = await handle(request)
        if request.method == "POST":
            posted.append(request.path)
            await asyncio.sleep(DELAY)
        return response

    server = HttpServer(slowly, LIMITS)
    swarm.served.run(server.start_socket(socket.create_server(("127.0.0.1", 0)), tls))
    try:
        yield server.port, posted
    finally:
        swarm.served.run(server.stop())


def press(page: Page, name: str) -> None:
    page.get_by_role("button", name=name).click()


def double_click(page: Page, name: str) -> None:
    """Playwright's own double click is so quick that the browser sends only one request."""
    page.get_by_role("button", name=name).evaluate("it => { it.click(); setTimeout(() => it.click(), 200) }")


def test_a_confirmation_does_what_it_showed_once(swarm: Swarm, sites: tuple[UserSite, UserSite], page: Page) -> None:
    guard = Guard(secrets.token_urlsafe)
    prepare(swarm, "rollback")
    with serving(swarm, partial(guard.handle, sites[0])) as (port, posted):
        page.goto(guard.link(port))
        front = page.url
        page.goto(f"{front}service?name=web")
        press(page, "Roll back…")
        expect(page.get_by_role("heading")).to_have_text("Roll back web to revision 2?")
        swarm.run("service rollback -q web")
        press(page, "Confirm")
        expect(page.locator("main")).to_contain_text("v3 → v2")
        expect(page.get_by_role("heading")).to_have_text(STALE)
        assert image(swarm) == "v2"

        swarm.run("service update -d --canary 1 --image v4 web")
        page.goto(f"{front}service?name=web")
        press(page, "Promote…")
        posted.clear()
        double_click(page, "Confirm")
        expect(page.get_by_role("button", name="Scale…")).to_be_visible()
        assert (image(swarm), len(posted)) == ("v4", 2)
        page.go_back()
        expect(page.get_by_role("heading")).to_have_text(STALE)

        swarm.deploy(COMPOSE)
        swarm.deploy(SECOND)
        page.goto(f"{front}stack?name=s")
        press(page, "Roll back to #1…")
        double_click(page, "Confirm")
        expect(page.locator("#releases")).to_contain_text("#3 current")
        assert (len(swarm.history()), len(posted)) == (3, 4)

        press(page, "Remove…")
        press(page, "Confirm")
        expect(page.get_by_role("heading")).to_have_text("Stack s was removed")
        swarm.deploy(COMPOSE)
        page.reload()
        expect(page.locator("main")).to_contain_text("nothing was done again")
        assert [each.removing for each in swarm.api.snapshot.services] == [False] * 3
        page.close()


def test_a_secret_gets_the_bytes_of_a_file_once(swarm: Swarm, sites: tuple[UserSite, UserSite], page: Page) -> None:
    guard, content = Guard(secrets.token_urlsafe), b"a\r\nb" + bytes(range(256)) * 1990

    def choose(data: bytes) -> None:
        page.get_by_label("Or a file").set_input_files({"name": "key", "mimeType": "text/plain", "buffer": data})

    with serving(swarm, partial(guard.handle, sites[0])) as (port, posted):
        page.goto(guard.link(port))
        page.goto(f"{page.url}secrets")
        press(page, "Rotate…")
        choose(content * 2)
        press(page, "Confirm")
        assert "larger than 500 KiB" in page.get_by_label("Or a file").evaluate("it => it.validationMessage")
        choose(content)
        expect(page.locator("#chooser:valid")).to_be_visible()
        press(page, "Confirm")
        expect(page.get_by_role("heading")).to_have_text("Secret key is at version 2")
        assert (content_of_key(swarm), len(posted)) == (content, 1)
        page.close()


def test_a_double_click_logs_in_and_a_page_ends_with_its_rights(
    swarm: Swarm, real: RealSwarm, page: Page, tmp_path: Path
) -> None:
    own, tls = TestAuthority().node("proxy"), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    (tmp_path / "proxy.pem").write_bytes(own.key + own.certificate)
    tls.load_cert_chain(tmp_path / "proxy.pem")
    real.admin("service", "create", "-d", "--no-resolve-image", "--name=shop-web", "--env=A=hunter2", "localhost/web")
    invitation = parse_address(real.address("invite", "-q", "ann", "--team=shop", "--team=blog"))
    found, options = find_port(invitation)
    addresses = [f"127.0.0.1:{options.cluster_port}"]
    gate = Gate(
        ManagerEndpoints(ConsoleSettings("console.test", addresses, real.second.enrolment, found.ca_pem.decode())),
        SystemClock(),
    )

    async def start() -> asyncio.Task[None]:
        return asyncio.create_task(gate.sessions.watch())

    watching = swarm.served.run(start())
    with serving(swarm, gate.handle, tls) as (port, posted):
        page.goto(f"https://console.test:{port}/login?token={invitation.token}")
        double_click(page, "Log in")
        expect(page.locator("header")).to_contain_text("ann")
        assert len(posted) == 2

        page.goto(f"https://console.test:{port}/settings?name=shop-web")
        expect(page.locator("main")).to_contain_text("hunter2")
        real.admin("user", "update", "--team-rm=shop", "ann")
        expect(page.locator("h1")).to_have_text("That did not work")
        assert "hunter2" not in page.content()
        page.close()
    swarm.served.run(cancel_and_wait(watching))
