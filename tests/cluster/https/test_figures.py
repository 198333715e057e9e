"""A client counts its own requests, and compares that with the page of a service and with its dashboard, in a browser."""

import re
import signal
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from playwright.sync_api import Locator, Page, expect
from swarm.rules.traffic import BOUNDS

from agent.host.processes import command_line
from orchestrator.console.paths import dashboard_path, service_path
from orchestrator.lab import hosts
from orchestrator.lab.monitoring import IMPORT_FLAGS, PROGRAM, image_archive
from tests.support.https.lab import HttpsLab
from tests.support.https.site import Site
from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.dashboard import opened
from tests.support.programs import program
from tests.support.waiting import eventually

DOMAIN = "shop.test"
SLOW = 0.3  # seconds
BURST = (*["/"] * 13, *[f"/slow/{SLOW}"] * 4, *["/status/404"] * 2, "/status/500") * 3
FAILURES = 7
MINUTE = 60  # seconds that each point of a chart covers
TIMEOUT = 150  # seconds; a minute must end, and a page must be drawn again


class Client:
    def __init__(self, site: Site) -> None:
        self._site = site
        self.statuses: Counter[int] = Counter()
        self._seconds: list[float] = []

    def burst(self) -> None:
        def send(path: str) -> int:
            began = time.monotonic()
            status = self._site.request(path).status
            self._seconds.append(time.monotonic() - began)
            return status

        with ThreadPoolExecutor(4) as visitors:
            self.statuses.update(visitors.map(send, BURST))

    def check_latency(self, text: str) -> None:
        """A p95 has one digit. It lies in the bucket of the slow requests, unless the client had to wait longer."""
        found = re.fullmatch(r"~([1-9]0*) (m?s)", text)
        assert found, text
        shown = int(found[1]) * (1 if found[2] == "ms" else 1000)
        assert 1000 * SLOW <= shown <= min(bound for bound in BOUNDS if bound >= 1000 * max(self._seconds))


def chart(page: Page, title: str) -> Locator:
    return page.locator("figure").filter(has=page.get_by_text(title, exact=True))


def readings(page: Page, title: str) -> list[str]:
    """Of the chart's first line. Empty while there is no such chart."""
    lines = chart(page, title).locator(".keys .pointed").evaluate_all("all => all.map(each => each.dataset.readings)")
    return str(lines[0]).split("|") if lines else []


def numbers(page: Page, title: str) -> list[float]:
    return [float(re.sub(r"[^\d.]", "", each) or 0) for each in readings(page, title)]


def charted(page: Page) -> dict[int, float]:
    """The requests in the charts, by status. If points are less than a minute apart, several have the same request."""
    requests = [round(rate * MINUTE) for rate in numbers(page, "Requests")]
    overlap = MINUTE / int(chart(page, "Requests").locator("svg").get_attribute("data-step") or 0)
    found = {
        status: sum(round(count * percent / 100) for count, percent in zip(requests, numbers(page, title), strict=True))
        for status, title in ((404, "Errors (4xx)"), (500, "Errors (5xx)"))
    }
    return {status: count / overlap for status, count in {200: sum(requests) - sum(found.values()), **found}.items()}


def tile(page: Page, title: str) -> Locator:
    return page.locator("#figures li").filter(has=page.get_by_text(title, exact=True)).locator("b")


def proxies(lab: TestLab) -> list[int]:
    return [pid for pid in hosts.processes(lab.host("m1")).all if "haproxy.cfg" in " ".join(command_line(pid))]


@pytest.mark.parametrize("version", [2, 3])
def test_both_pages_agree_with_the_client(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path, version: int
) -> None:
    expect.set_options(timeout=1000 * TIMEOUT)
    archive = image_archive(tmp_path, PROGRAM if version == 2 else str(program("prometheus", "prometheus3")))
    with temporary_lab(1, 0) as lab, opened(lab) as details:
        provide_web_image(lab)
        lab.swarmctl("image", "import", *IMPORT_FLAGS, str(archive), "prometheus", timeout=300)
        lab.swarmctl("monitoring", "enable", "--quiet", "--image=prometheus", timeout=300)
        https = HttpsLab(lab)
        https.deploy("shop")
        dashboard, base = details.context.new_page(), details.evaluate("document.baseURI").rpartition("/")[0]
        details.goto(f"{base}/{service_path('shop')}&span=15m")
        dashboard.goto(f"{base}/{dashboard_path('service', 'shop', '15m')}")
        # Both histories have begun, and Prometheus has a whole minute.
        eventually(lambda: any(numbers(details, "Memory")), timeout=TIMEOUT)
        eventually(lambda: sum(map(bool, numbers(dashboard, "Tasks"))) > 5, timeout=TIMEOUT)

        lab.swarmctl("service", "update", "--quiet", f"--domain-add={DOMAIN}", "shop")
        https.wait_for_proxies(DOMAIN)
        client = Client(Site(DOMAIN, lab.host("m1").address))
        client.burst()
        assert client.statuses == {200: 51, 404: 6, 500: 3}
        expect(details.locator("#route-0")).to_contain_text("1/s, 10 % 4xx, 5 % 5xx, p95")
        client.check_latency(details.locator("#route-0").inner_text().partition("p95 ")[2])
        expect(tile(dashboard, "Requests")).to_have_text("1/s")
        expect(tile(dashboard, "Errors (4xx)")).to_have_text("10 %")
        expect(tile(dashboard, "Errors (5xx)")).to_have_text(re.compile("^5 %"))
        client.check_latency(tile(dashboard, "Latency (p95)").inner_text())

        chart(dashboard, "Tasks").locator("svg").hover()  # at a time without data, far from the edges
        pointed = chart(dashboard, "Tasks").locator(".pointed").all_text_contents()
        assert all(pointed)

        hosts.kill(killed := proxies(lab), signal.SIGKILL)
        reloaded = eventually(lambda: set(proxies(lab)) - set(killed))
        https.wait_for_proxies(DOMAIN)
        client.burst()
        failing = ("--restart-condition=none", f"--replicas={FAILURES}", "--domain=other.test", "web", "false")
        lab.swarmctl("service", "create", "--detach", "--name=failing", *failing)
        eventually(lambda: reloaded.isdisjoint(proxies(lab)))  # the new domain has caused a reload
        client.burst()

        def agrees(page: Page) -> bool:
            assert charted(page) == client.statuses
            return True

        expect(details.locator("#route-0")).to_contain_text("no requests")
        for page in (details, dashboard):
            eventually(partial(agrees, page), timeout=TIMEOUT)
            client.check_latency(Counter(each for each in readings(page, "Latency") if each != "–").most_common()[0][0])
        assert chart(dashboard, "Tasks").locator(".pointed").all_text_contents() == pointed
        expect(tile(dashboard, "Requests")).to_have_text("0/s")

        dashboard.goto(f"{base}/{dashboard_path('service', 'failing', '15m')}")
        expect(tile(dashboard, "Failed tasks")).to_have_text(f"{FAILURES}!")
