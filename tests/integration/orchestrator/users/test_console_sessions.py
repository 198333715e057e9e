"""Logins at the console, and the rights of their users. The gate and the managers are real; no proxy runs."""

import itertools
from collections.abc import AsyncIterator, Iterator
from urllib.parse import parse_qsl, urlencode

import pytest
from swarm.basics.clock import SystemClock
from swarm.http.messages import Document, MultiMap, Request, sent
from swarm.specs.https.console import ConsoleSettings

from orchestrator.client.login.addresses import parse_address
from orchestrator.client.login.connection import find_port
from orchestrator.console.access.gate import Gate
from orchestrator.console.access.managers import ManagerEndpoints
from tests.support.confirmations import fields_of, text
from tests.support.laptop import Laptop
from tests.support.managers.two_managers import Swarm, two_managers
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
ADDRESSES = (f"192.0.2.{number}" for number in itertools.count(1))  # the limit on logins is for each address


class Browser:
    """Each of its requests reaches a console that has not seen it before."""

    def __init__(self, swarm: Swarm) -> None:
        port, options = find_port(parse_address(swarm.address("address")))
        addresses = [f"127.0.0.1:{options.cluster_port}"]
        self.managers = ManagerEndpoints(
            ConsoleSettings("console.test", addresses, swarm.second.enrolment, port.ca_pem.decode())
        )
        self.swarm, self.cookie = swarm, ""
        self.headers = {"host": "console.test", "origin": "https://console.test", "x-real-ip": next(ADDRESSES)}
        self.gates: list[Gate] = []

    async def send(self, link: str, form: dict[str, str] | None = None) -> Document:
        path, _, query = link.partition("?")
        headers, body = MultiMap({**self.headers, "cookie": self.cookie}), sent(urlencode(form or {}).encode())
        gate = Gate(self.managers, SystemClock())
        self.gates.append(gate)
        response = await gate.handle(
            Request("GET" if form is None else "POST", f"/{path}", MultiMap(parse_qsl(query)), headers, body)
        )
        for cookie in response.cookies:
            self.cookie = cookie.partition(";")[0]
        return response

    async def page(self, link: str) -> str:
        response = await self.send(link)
        return (
            await self.page(response.headers["Location"].lstrip("/"))
            if "Location" in response.headers
            else text(response)
        )

    async def invited(self, name: str, *rights: str) -> dict[str, str]:
        """The form behind the link of a new invitation."""
        token = parse_address(self.swarm.address("invite", "-q", name, *rights)).token
        return fields_of(await self.page(f"login?token={token}"))

    async def log_in(self, name: str, *rights: str) -> None:
        assert (await self.send("login", await self.invited(name, *rights))).status.startswith("303")


@pytest.fixture(scope="module")
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Swarm]:
    """Of its own, because it must have no other administrators."""
    with two_managers(tmp_path_factory.mktemp("console")) as started:
        yield started


@pytest.fixture
async def browser(swarm: Swarm) -> AsyncIterator[Browser]:
    made = Browser(swarm)
    yield made
    for gate in made.gates:
        for session in (*gate.sessions._by_token.values(), *(each for _, each in gate.sessions._dropped)):
            await session.close()
    await made.managers.anonymous.close()


def sessions(swarm: Swarm, name: str) -> list[str]:
    return swarm.admin("user", "sessions", "-q", name).split()


async def test_a_double_click_on_an_invitation_logs_in(swarm: Swarm, browser: Browser) -> None:
    form = await browser.invited("ann", "--team=shop")
    await browser.send("login", form)
    browser.cookie = ""  # browsers drop the first response
    for _ in "12":
        assert (await browser.send("login", form)).status.startswith("303")
    assert "<b>ann</b>" in await browser.page("") and len(sessions(swarm, "ann")) == 1
    assert "used already" in text(await browser.send("login", {**form, "attempt": "another"}))
    await browser.send("logout", {})
    assert "used already" in text(await browser.send("login", form))


async def test_a_login_ends_the_one_that_it_replaces(swarm: Swarm, browser: Browser) -> None:
    await browser.log_in("bob", "--team=shop")
    await browser.log_in("cy", "--team=shop")
    assert (len(sessions(swarm, "bob")), len(sessions(swarm, "cy"))) == (0, 1)


async def test_a_browser_is_logged_in_again_when_its_user_is_enabled(swarm: Swarm, browser: Browser) -> None:
    await browser.log_in("dee", "--team=shop")
    swarm.admin("user", "update", "--disable", "dee")
    assert "is disabled" in await browser.page("")
    swarm.admin("user", "update", "--enable", "dee")
    assert "<b>dee</b>" in await browser.page("")


async def test_a_viewer_sees_all_and_changes_nothing(swarm: Swarm, browser: Browser, laptop: Laptop) -> None:
    swarm.admin("service", "create", "-d", "--no-resolve-image", "--name=blog-web", "localhost/web")
    await browser.log_in("eve", "--viewer")
    assert "Read-only" in await browser.page("service?name=blog-web")
    assert "may only view" in await browser.page("change?change=stop&of=blog-web")
    assert "may not open" in await browser.page("users")
    await browser.send("logout", {})
    assert not sessions(swarm, "eve")

    assert laptop("user", "login", swarm.address("invite", "-q", "eve")) == "Logged in as eve (viewer)."
    assert "blog-web" in laptop("service", "ls") and "is a viewer" in laptop.refused(
        "service", "scale", "-d", "blog-web=2"
    )
    eventually(
        lambda: (
            "service update|blog-web" in swarm.admin("audit", "--filter=type=refusal", "--format={{.Action}}|{{.Name}}")
        )
    )
    assert "cannot deploy" in swarm.admin.refused("user", "update", "--team-add=shop", "eve")


async def test_the_last_administrator_is_warned(swarm: Swarm, browser: Browser, laptop: Laptop) -> None:
    warning = "you are the last administrator"
    await browser.log_in("root", "--admin")
    laptop("user", "login", swarm.address("invite", "-q", "root"))
    swarm.admin("user", "create", "--admin", "absent")  # who cannot log in
    changes = [
        f"change?of=root&change={each}" for each in ("remove-right&right=@admin", "disable", "remove-user", "revoke")
    ]
    for link in changes:
        assert warning in await browser.page(link), link
    for command in (("update", "--no-admin"), ("update", "--disable"), ("rm",), ("revoke",)):
        assert warning in (said := laptop.refused("user", *command, "root")) and "--yes" in said
    laptop("user", "update", "--label-add=a=b", "root")

    swarm.address("invite", "-q", "absent")
    for link in changes:
        assert warning not in await browser.page(link), link
    laptop("user", "rm", "absent")
    laptop("user", "update", "--no-admin", "--yes", "root")
    assert (await browser.send("users")).status.startswith("403")


async def test_a_resumed_session_leaves_no_record(swarm: Swarm, browser: Browser) -> None:
    token = swarm.address("token", "-q", "fay", "--team=shop")
    await browser.log_in("fay")
    assert "<b>fay</b>" in await browser.page("")
    await browser.send("login", {"token": parse_address(token).token})
    records = eventually(
        lambda: "|token" in (log := swarm.admin("audit", "--format={{.Type}}|{{.Action}}|{{.Details}}")) and log
    )
    assert "change|login" not in records


async def test_the_audit_log_has_the_address_of_each_request_and_the_consoles_refusals(
    swarm: Swarm, browser: Browser
) -> None:
    """The console calls the follower, which forwards the change."""
    swarm.admin("service", "create", "-d", "--no-resolve-image", "--name=shop-web", "localhost/web")
    await browser.log_in("gus", "--team=shop")
    at_home, browser.headers["x-real-ip"] = browser.headers["x-real-ip"], "2001:db8::7"
    await browser.send("change", fields_of(await browser.page("change?change=stop&of=shop-web")))
    assert "may not open" in await browser.page("audit")
    assert "only administrators" in await browser.page("change?change=drain&of=a")
    browser.headers["origin"] = "https://other.test"
    assert (await browser.send("change", {})).status.startswith("403")
    expected = {
        f"login|{at_home}",
        *(f"{action}|2001:db8::7" for action in ("service stop", "console page", "console drain", "console request")),
    }

    def records() -> set[str]:
        log = swarm.admin("audit", "--filter=user=gus", "--format={{.Action}}|{{.Origin}}")
        return set(log.replace("refused: ", "").splitlines())

    eventually(lambda: len(records()) >= len(expected))
    assert records() == expected
