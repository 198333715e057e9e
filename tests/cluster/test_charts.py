"""The charts in a real browser, without a lab."""

from urllib.parse import urlsplit

from playwright.sync_api import Route, expect, sync_playwright
from swarm.v1.dashboards_pb2 import Dashboard

from orchestrator.console import layout
from orchestrator.console.chart import Timeline, chart
from orchestrator.console.live import changes
from orchestrator.console.markup import Page, Region
from orchestrator.console.rights import ADMIN
from tests.support.chromium import CHROMIUM


def page_from(minute: int) -> Page:
    """The value of each minute is its number."""
    found = Dashboard.Chart(unit="count", lines=[Dashboard.Line(name="all", values=range(minute, minute + 7))])
    timeline = Timeline(range(60 * minute, 60 * (minute + 7), 60))
    return Page("Charts", (Region("charts", {"a": chart("a", found, timeline)}),))


def serve(route: Route) -> None:
    path = urlsplit(route.request.url).path[1:]
    if not path.startswith("live"):  # the test sends the changes itself
        document = layout.file(path) or layout.document(page_from(0), layout.Frame(ADMIN), live="live?loaded=0")
        assert isinstance(document.body, bytes)
        route.fulfill(body=document.body, content_type=document.content_type)


def test_the_value_under_the_pointer_stays_when_the_chart_moves_on() -> None:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        page = browser.new_page()
        page.route("**", serve)
        page.goto("http://localhost/")
        value = page.locator(".key b:visible")
        page.locator("#a svg").hover()
        expect(value).to_have_text("3")
        page.evaluate("(regions) => apply({ regions })", changes(page_from(0), page_from(1)))
        expect(value).to_have_text("3")
        page.mouse.move(0, 0)
        expect(value).to_have_text("7")
        browser.close()
