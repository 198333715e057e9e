"""Who may use the dashboard, and how changes are made. The managers are real, with a log of one member."""

import gzip
import json
import re
import zlib
from contextlib import aclosing

import pytest
from swarm.http.messages import MultiMap, Request
from swarm.v1 import control_pb2 as control

from orchestrator.client.objects import change_service, get_service
from orchestrator.client.session import Session
from orchestrator.client.target import Endpoints
from orchestrator.console.guard import Guard
from orchestrator.console.layout import SECTIONS
from orchestrator.console.site import UserSite
from orchestrator.core.store import Remove, kinds
from tests.support.confirmations import fields_of, text
from tests.support.console.browser import FRONT, Browser, browser, guard, served
from tests.support.managers.api import ServedApi, web

__all__ = ["browser", "guard", "served"]


def replicas(served: ServedApi) -> int:
    summary = served.call("GetService", control.GetRequest(reference="web")).summary
    return int(summary.service.spec.mode.replicated.replicas)


async def test_the_link_opens_the_page_once(browser: Browser, guard: Guard) -> None:
    link = guard.link(8080)
    assert (await browser.get("")).status.startswith("401")
    assert (await browser.open(link.replace("=link", "=guess"))).status.startswith("401")
    assert (await browser.open(link)).status.startswith("303")
    page = await browser.get("")
    assert page.status == "200 OK" and "web" in text(page)
    assert "default-src 'none'" in page.headers["Content-Security-Policy"]
    assert (await browser.open(link)).headers["Location"] == FRONT  # this browser has the cookie
    del browser.headers["cookie"]
    assert (await browser.open(link)).status.startswith("401")


async def test_the_cookie_is_for_this_dashboard_only(browser: Browser, guard: Guard) -> None:
    """Browsers send cookies to all ports of a host. Another user may listen at one of them."""
    opened = await browser.open(guard.link(8080))
    assert opened.headers["Set-Cookie"] == "swarm-8080=session; Path=/place/; HttpOnly; SameSite=Strict"
    outside = await browser.handle(Request("GET", "/", MultiMap(), MultiMap(browser.headers)))
    assert outside.status.startswith("401")


async def test_a_page_that_another_place_links_to_asks_again_for_itself(browser: Browser, guard: Guard) -> None:
    """Then the browser sends the cookie: to the first page after the private file, and to a link in a chat."""
    await browser.open(guard.link(8080))
    cookie = browser.headers.pop("cookie")
    browser.headers["sec-fetch-site"] = "cross-site"
    assert (await browser.get("")).headers["Refresh"] == "0"
    browser.headers["sec-fetch-site"] = "same-origin"
    assert (await browser.get("")).status.startswith("401")
    browser.headers["cookie"] = cookie
    assert (await browser.get("")).status == "200 OK"


async def test_other_sites_cannot_use_the_browser(browser: Browser, guard: Guard, served: ServedApi) -> None:
    await browser.open(guard.link(8080))
    form = fields_of(text(await browser.ask(change="scale", of="web", replicas="5")))
    assert (await browser.post("change", "https://example.org", **form)).status.startswith("403")
    assert replicas(served) == 2
    browser.headers |= {"sec-websocket-key": "key", "origin": "http://127.0.0.1:8081"}
    assert (await browser.get("shell", of="web")).status.startswith("403")
    del browser.headers["sec-websocket-key"]
    browser.headers["host"] = "example.org:8080"  # its name leads to 127.0.0.1 by now
    assert (await browser.get("")).status.startswith("403")


async def test_a_change_is_asked_for_and_then_made(browser: Browser, guard: Guard, served: ServedApi) -> None:
    await browser.open(guard.link(8080))
    question = text(await browser.ask(change="scale", of="web", replicas="5"))
    assert "Scale web to 5?" in question and "Replicas: 2 → 5" in question
    assert replicas(served) == 2
    done = await browser.post("change", **fields_of(question))
    assert (done.status, done.headers["Location"]) == ("303 See Other", "service?name=web")
    assert replicas(served) == 5


async def test_a_refused_change_says_why(browser: Browser, guard: Guard) -> None:
    await browser.open(guard.link(8080))
    refused = await browser.ask(change="rollback", of="web")
    assert refused.status.startswith("409") and "not have a previous spec to return to" in text(refused)
    assert "incomplete" in text(await browser.get("change", change="format"))
    assert (await browser.get("service", name="none")).status.startswith("404")


async def test_an_open_page_hears_of_changes(browser: Browser, guard: Guard, served: ServedApi) -> None:
    await browser.open(guard.link(8080))
    events = (await browser.get("live/")).body
    assert not isinstance(events, bytes)
    first = json.loads((await anext(events)).removeprefix(b"data: "))
    assert len(first["regions"]["services"]["order"]) == 1
    served.call("CreateService", control.CreateServiceRequest(spec=web("db")))
    async for event in events:
        if event.startswith(b"data: "):
            break
    assert len(json.loads(event.removeprefix(b"data: "))["regions"]["services"]["order"]) == 2
    await events.aclose()


async def test_lines_resume_after_a_lost_connection(browser: Browser, guard: Guard, served: ServedApi) -> None:
    async def read_until(line: str, **query: str) -> str:
        events = (await browser.get("live/events", **query)).body
        assert not isinstance(events, bytes)
        found = ""
        async with aclosing(events):
            while line not in found:
                found += (await anext(events)).decode()
        return found

    await browser.open(guard.link(8080))
    position = re.findall(r"^id: (\d+)$", await read_until("service web: create"), re.MULTILINE)[-1]
    served.call("CreateService", control.CreateServiceRequest(spec=web("db")))
    assert "service web" not in await read_until("service db: create", after=position)


async def test_an_open_page_says_that_no_manager_runs(guard: Guard) -> None:
    browser = Browser(guard, UserSite(lambda: Session(Endpoints((), ()))))
    await browser.open(guard.link(8080))
    events = (await browser.get("live/")).body
    assert not isinstance(events, bytes)
    assert ["there is no swarm on this host" in event.decode() async for event in events] == [True]


async def test_browsers_get_compressed_pages_and_changes(browser: Browser, guard: Guard) -> None:
    await browser.open(guard.link(8080))
    plain = text(await browser.get("")).encode()
    browser.headers["accept-encoding"] = "gzip, deflate, br"
    page, live = await browser.get(""), await browser.get("live/")
    assert isinstance(page.body, bytes) and not isinstance(live.body, bytes)
    assert page.headers["Content-Encoding"] == live.headers["Content-Encoding"] == "gzip"
    assert len(gzip.decompress(page.body)) == len(plain) > 2 * len(page.body)
    async with aclosing(live.body) as events:
        assert zlib.decompressobj(wbits=31).decompress(await anext(events)).endswith(b"\n\n")


async def test_a_service_names_those_that_can_reach_it(browser: Browser, guard: Guard, served: ServedApi) -> None:
    served.call("CreateService", control.CreateServiceRequest(spec=web("db")))
    await browser.open(guard.link(8080))
    assert '<strong>Network default</strong> with <a href="service?name=db">db</a>' in text(
        await browser.get("service", name="web")
    )


async def test_every_page_that_the_links_name_is_there(browser: Browser, guard: Guard) -> None:
    await browser.open(guard.link(8080))
    for path, title in SECTIONS.items():
        page = await browser.get(path)
        assert page.status == "200 OK" and f"<title>{title} –" in text(page)


async def test_a_malformed_address_gets_a_sentence(browser: Browser, guard: Guard) -> None:
    await browser.open(guard.link(8080))
    for number in ("x", "-1", "²", "9" * 30):
        assert "not a valid number" in text(await browser.get("audit", before=number))
        events = (await browser.get("live/events", after=number)).body
        assert not isinstance(events, bytes)
        assert [b"not a valid number" in event async for event in events] == [True]
    for path in ("service", "node", "stack", "terminal", "shell", "xterm/../page.css"):
        assert (await browser.get(path)).status[:3] in ("400", "404"), path
    assert (await browser.get("service", name="web", span="1y")).status == "200 OK"


async def test_events_of_an_unknown_service_say_so(browser: Browser, guard: Guard, served: ServedApi) -> None:
    await browser.open(guard.link(8080))
    unknown = await browser.get("events", of="wob")
    assert unknown.status.startswith("404") and "wob" in text(unknown)
    assert "no longer exists" not in text(await browser.get("events", of="web"))
    served.commit([Remove(kinds.SERVICE, get_service(served.session.control(), "web").id)])
    assert "no longer exists" in text(await browser.get("events", of="web"))


async def test_an_address_in_another_browser_says_how_to_open_it(browser: Browser) -> None:
    refused = await browser.get("logs", of="web")
    assert refused.status.startswith("401") and "append what follows the last /" in text(refused)


async def test_a_restart_keeps_the_image(browser: Browser, guard: Guard, served: ServedApi) -> None:
    await browser.open(guard.link(8080))
    before = get_service(served.session.control(), "web").spec.task
    served.api.images["nginx:1"] = "sha256:" + "7" * 64
    question = text(await browser.ask(change="restart", of="web"))
    assert "Restart web?" in question
    await browser.post("change", **fields_of(question))
    after = get_service(served.session.control(), "web").spec.task
    assert (after.force_update, after.container) == (1, before.container)


@pytest.mark.parametrize(("change", "image"), [("promote", "nginx:3"), ("end-canary", "nginx:1")])
async def test_a_decision_is_about_the_canary_that_the_user_saw(
    browser: Browser, guard: Guard, served: ServedApi, change: str, image: str
) -> None:
    await browser.open(guard.link(8080))
    managers = served.session.control()
    change_service(managers, "web", lambda _: web(image="nginx:2"), canary_tasks=1)
    page = text(await browser.get("service", name="web"))
    assert "Promote…" in page and "Restart…" not in page
    stale = fields_of(text(await browser.ask(change=change, of="web")))
    change_service(managers, "web", lambda _: web(image="nginx:3"), canary_tasks=1)
    assert "Canary of service web: revision 2 → revision 3" in text(await browser.post("change", **stale))
    question = text(await browser.ask(change=change, of="web"))
    assert "nginx:3" in question
    for _ in "12":  # a second click must not roll back the service
        assert (await browser.post("change", **fields_of(question))).status.startswith("303")
    service = get_service(managers, "web")
    assert service.spec.task.container.image == image and not service.HasField("canary")
