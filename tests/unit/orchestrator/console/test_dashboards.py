"""The pages of the dashboards."""

import math
import re
from html import unescape
from urllib.parse import parse_qsl, urlsplit

from swarm.v1.dashboards_pb2 import Dashboard
from swarm.v1.overview_pb2 import Finding

from orchestrator.api.dashboards.results import firing
from orchestrator.console.dashboards.page import dashboard_page
from orchestrator.console.dashboards.reading import DashboardChoice
from orchestrator.console.guard import Guard
from orchestrator.console.rights import ADMIN
from tests.support.confirmations import text
from tests.support.console.browser import Browser, browser, guard, served
from tests.support.console.pages import words_in

__all__ = ["browser", "guard", "served"]
DAY = 86400
MARKUP = "<script>"


def week() -> Dashboard:
    found = Dashboard(name="web", services=["web"], start=0, end=6 * DAY, step=DAY, kept_seconds=90 * DAY)
    found.figures.add(title="Errors", unit="share", value=0.5, severity="critical")
    chart = found.charts.add(section="Usage", title="Memory", unit="bytes")
    chart.lines.add(name="web.1", values=[1e9, math.nan, *[2e9] * 5])
    chart.lines.add(name=MARKUP, values=[math.nan] * 6 + [5e6])
    found.updates.add(service="web", at=3 * DAY)
    found.alerts.add(alert="ServerErrors", severity="warning", type="service", name="web", summary=MARKUP)
    found.failures.add(task_id="t1", task_name="web.1", node_name="w1", error=f"exit code 3: {MARKUP}")
    return found


def test_a_dashboard_shows_days_releases_and_the_cause_of_its_own_problem() -> None:
    findings = [Finding(type="service", name=name, problem=f"{name} keeps failing") for name in ("web", "db")]
    page = dashboard_page(DashboardChoice("service", "web", "7d"), week(), findings, ADMIN)
    html, chart = page.html(), page.regions()["charts"].children["chart-0-0"]
    assert MARKUP not in html and "web keeps failing" in html and "db keeps failing" not in html
    assert words_in(page.regions()["title"].html()).endswith("15m 1h 6h 24h 7d 30d 90d")
    assert "01 Jan 03 Jan 05 Jan 07 Jan web.1 2 GB" in words_in(chart)
    assert 'd="M3.0 0V100" class="mark"' in chart and "releases: web 04 Jan, 00:00" in words_in(html)
    assert "exit code 3" in html and 'href="logs?of=t1' in html
    assert 'aria-label="critical"' in html and "50 %" in html


def test_a_services_own_metrics_stay_text_and_their_links_keep_the_choice() -> None:
    found = week()
    own = found.exported
    own.total, own.matching, own.skipped, own.page_size, own.prefixes[MARKUP] = 90, 30, 12, 12, 2
    metric = own.metrics.add(help=f"`{MARKUP}`", meaning="Gauge", labels=["task", MARKUP], split="task")
    metric.chart.MergeFrom(Dashboard.Chart(title=f"a&{MARKUP}", unit="number", fits_values=True))
    metric.chart.lines.add(name=MARKUP, values=[-0.002, *[0.004] * 6])
    own.metrics.add(chart=Dashboard.Chart(title=MARKUP), meaning="Left out")
    choice = DashboardChoice("service", "web", "7d", f'">{MARKUP}', 12, (("other", "code"),))
    page = dashboard_page(choice, found, [], ADMIN)
    words = words_in(page.html())
    assert MARKUP not in page.html() and "Matches 13–14 of 30" in words and "Left out." in words
    assert "0.004 0.002 0 -0.002" in words and 'class="mark"' in page.regions()["charts"].children["metric-0"]

    links = {words_in(text): path for path, text in re.findall(r'<a [^>]*href="([^"]*)"[^>]*>(.*?)</a>', page.html())}

    def chosen(link: str) -> DashboardChoice:
        return DashboardChoice.of(dict(parse_qsl(urlsplit(unescape(links[link])).query)))

    assert chosen("1h") == choice._replace(span="1h")
    assert chosen("task") == choice._replace(splits=(("other", "code"), (f"a&{MARKUP}", "task")))
    assert chosen("Next") == choice._replace(skip=14, splits=())


def test_a_service_without_metrics_has_the_reason_of_its_own_finding() -> None:
    found = week()
    found.exported.page_size = 12

    def note(name: str) -> str:
        finding = Finding(type="service", name=name, kind="not-scraped", problem="cannot be scraped: port 9 is closed")
        page = dashboard_page(DashboardChoice("service", "web", "7d"), found, [finding], ADMIN)
        return words_in(page.regions()["charts"].children["metric-list"])

    assert note("web") == "No metrics. The service cannot be scraped: port 9 is closed"
    assert "within a minute" in note("db")


async def test_without_prometheus_the_page_says_how_to_get_it(browser: Browser, guard: Guard) -> None:
    await browser.open(guard.link(8080))
    page = await browser.get("dashboards", type="service", name="web")
    assert page.status == "200 OK" and "swarmctl monitoring enable" in text(page)
    for query, status in (
        ({"type": "service", "name": "other"}, "404"),
        ({"type": "query"}, "400"),
        ({"skip": "-1"}, "400"),
        ({"span": "0h"}, "400"),
        ({"span": "9999d"}, "400"),
    ):
        assert (await browser.get("dashboards", **query)).status.startswith(status)


def test_an_alert_about_a_problem_reads_as_a_sentence() -> None:
    labels = {"alertname": "SwarmProblem", "type": "service", "name": "api", "finding": "server-errors"}
    alert = {"state": "firing", "labels": labels, "annotations": {"summary": "service api: server-errors"}}
    found = Dashboard(alerts=firing([{**alert, "activeAt": "2027-01-01T00:00:00Z"}]))
    problem = Finding(type="service", name="api", kind="server-errors", problem="fails 60% of its requests")
    for findings, sentence in (([problem], "Service api fails 60% of its requests"), ([], "Service api had a problem")):
        shown = dashboard_page(DashboardChoice.of({}), found, findings, ADMIN).regions()["troubles"].html()
        assert sentence in shown and "server-errors" not in shown
