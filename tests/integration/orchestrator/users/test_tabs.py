"""Several tabs of one browser log in at once, with the console's gate and real managers. No proxy runs."""

import asyncio
import http.client
import itertools
from collections import defaultdict
from collections.abc import AsyncIterator, Iterator
from contextlib import closing
from urllib.parse import parse_qsl, urljoin, urlsplit

import pytest
from swarm.basics.clock import SystemClock
from swarm.http.messages import MultiMap, Request
from swarm.specs.https.console import SITE_COOKIE, SITE_LOGIN_PATH, ConsoleSettings

from orchestrator.client.login.addresses import parse_address
from orchestrator.client.login.connection import find_port
from orchestrator.console.access.browsers import SESSION_COOKIE
from orchestrator.console.access.gate import Gate
from orchestrator.console.access.login import MAX_ATTEMPT_BYTES, MAX_ATTEMPTS
from orchestrator.console.access.managers import ManagerEndpoints
from tests.support import providers
from tests.support.laptop import TIMEOUT
from tests.support.managers.two_managers import Swarm

pytestmark = pytest.mark.slow

CONSOLE, SHOP = "https://console.test", "https://shop.test"
ADDRESSES = (f"192.0.2.{number}" for number in itertools.count(1))  # the limit on logins is for each address


class Browser:
    def __init__(self, gate: Gate) -> None:
        self.gate = gate
        self.address = next(ADDRESSES)
        self.cookies: dict[str, dict[str, str]] = defaultdict(dict)  # by origin

    async def step(self, url: str) -> str:
        """Returns the target of a redirect, or the status of any other response."""
        parts = urlsplit(url)
        if parts.scheme == "http":
            return await asyncio.to_thread(_at_provider, url)
        jar = self.cookies[f"https://{parts.netloc}"]
        headers = {"host": parts.netloc, "cookie": "; ".join(f"{name}={value}" for name, value in jar.items())}
        headers["x-real-ip"] = self.address
        await asyncio.sleep(0)  # tabs that begin together all send their requests before one gets a response
        response = await self.gate.handle(
            Request("GET", parts.path, MultiMap(parse_qsl(parts.query)), MultiMap(headers))
        )
        for cookie in response.cookies:
            name, _, value = cookie.partition(";")[0].partition("=")
            jar[name] = value
            if not value:
                del jar[name]
        return urljoin(url, response.headers["Location"]) if "Location" in response.headers else response.status

    async def follow(self, url: str) -> str:
        """Until a page whose path begins with `/tab`, or a response that is no redirect."""
        for _ in range(20):
            if not url.startswith("http") or urlsplit(url).path.startswith("/tab"):
                return url
            url = await self.step(url)
        raise AssertionError(f"too many redirects: {url}")


def _at_provider(url: str) -> str:
    with closing(http.client.HTTPConnection(urlsplit(url).netloc, timeout=TIMEOUT)) as connection:
        connection.request("GET", url)
        return connection.getresponse().headers["location"]


@pytest.fixture(scope="module")
def settings(swarm: Swarm) -> Iterator[ConsoleSettings]:
    with providers.running(providers.Provider) as provider:
        client = f"--issuer={provider.issuer}", f"--client-id={providers.CLIENT}", "--client-secret-file=-"
        swarm.admin("provider", "create", "idp", *client, "--group=devs=shop", stdin=providers.SECRET)
        route = "--domain=shop.test,port=80,login=shop"
        swarm.admin("service", "create", "-d", "--no-resolve-image", "--name=shop-tabs", route, "localhost/web")
        port, options = find_port(parse_address(swarm.address("address")))
        managers = [f"127.0.0.1:{options.cluster_port}"]
        yield ConsoleSettings("console.test", managers, swarm.second.enrolment, port.ca_pem.decode())
        swarm.admin("service", "rm", "shop-tabs")
        swarm.admin("provider", "rm", "idp")


@pytest.fixture
async def browser(settings: ConsoleSettings) -> AsyncIterator[Browser]:
    managers = ManagerEndpoints(settings)
    made = Browser(Gate(managers, SystemClock()))
    yield made
    cookie = f"{SESSION_COOKIE}={made.cookies[CONSOLE].get(SESSION_COOKIE, '')}"
    if session := await made.gate.sessions.of(Request("GET", "/", headers=MultiMap({"cookie": cookie}))):
        await session.close()
    await managers.anonymous.close()


def at_provider(page: str) -> str:
    return f"{CONSOLE}/login?provider=idp&back=/tab{page}"


async def test_tabs_at_a_provider_return_to_their_pages_with_one_session(browser: Browser) -> None:
    tabs = await asyncio.gather(*(browser.step(at_provider(page)) for page in "123"))
    sessions = set()
    for page, tab in zip("123", tabs, strict=True):
        assert await browser.follow(tab) == f"{CONSOLE}/tab{page}"
        sessions.add(browser.cookies[CONSOLE][SESSION_COOKIE])
    assert (len(sessions), list(browser.cookies[CONSOLE])) == (1, [SESSION_COOKIE])


@pytest.mark.parametrize(("page", "count"), [("", MAX_ATTEMPTS + 1), ("x" * 2500, 6)], ids=["many", "long"])
async def test_the_oldest_attempts_end(browser: Browser, page: str, count: int) -> None:
    tabs = [await browser.step(at_provider(page)) for _ in range(count)]
    kept = browser.cookies[CONSOLE].values()
    assert len(kept) <= MAX_ATTEMPTS and sum(map(len, kept)) <= MAX_ATTEMPT_BYTES
    assert await browser.follow(tabs[0]) == "401 Unauthorized"
    assert await browser.follow(tabs[-2]) == f"{CONSOLE}/tab{page}"


async def test_tabs_of_a_site_log_in_together(browser: Browser) -> None:
    assert await browser.follow(at_provider("")) == f"{CONSOLE}/tab"
    pages = await asyncio.gather(*(browser.follow(f"{SHOP}{SITE_LOGIN_PATH}?back=/tab{page}") for page in "123"))
    assert (pages, list(browser.cookies[SHOP])) == ([f"{SHOP}/tab{page}" for page in "123"], [SITE_COOKIE])


async def test_a_sites_code_opens_nothing_in_another_browser(browser: Browser) -> None:
    assert await browser.follow(at_provider("")) == f"{CONSOLE}/tab"
    begin, other = f"{SHOP}{SITE_LOGIN_PATH}?back=/tab", Browser(browser.gate)
    with_code = await browser.step(await browser.step(begin))
    assert await other.follow(with_code) == "401 Unauthorized"
    await other.step(begin)
    before = dict(other.cookies[SHOP])
    assert (await other.step(with_code)).startswith(f"{CONSOLE}/authorize") and other.cookies[SHOP] == before
    assert await browser.follow(with_code) == f"{SHOP}/tab"
