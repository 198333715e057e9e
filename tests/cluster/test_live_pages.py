"""The page of logs, and pages that lose their connection, in a real browser but without a lab."""

import re
import threading
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import Browser, Page, expect, sync_playwright
from swarm.v1 import control_pb2 as control

from orchestrator.console import site
from orchestrator.console.contents import page_at
from tests.support.chromium import CHROMIUM
from tests.support.managers.api import web
from tests.support.small_console import SmallConsole, small_console

pytestmark = pytest.mark.slow
ZONE = "Asia/Tokyo"


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    expect.set_options(timeout=30_000)
    with (
        sync_playwright() as playwright,
        playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"]) as browser,
    ):
        yield browser


@pytest.fixture
def console(tmp_path: Path) -> Iterator[SmallConsole]:
    with small_console(tmp_path) as console:
        yield console


@pytest.fixture
def page(browser: Browser, console: SmallConsole) -> Iterator[Page]:
    errors: list[str] = []
    with browser.new_context(timezone_id=ZONE) as context:
        page = context.new_page()
        page.on("pageerror", lambda error: errors.append(error.message))
        yield page
    assert not errors


def set_hidden(page: Page, hidden: bool) -> None:
    page.evaluate(
        """(value) => {
            Object.defineProperty(document, "hidden", { value, configurable: true });
            document.dispatchEvent(new Event("visibilitychange"));
        }""",
        hidden,
    )


def lines_until(page: Page, last: str) -> list[str]:
    expect(page.locator("#log > li:last-child")).to_contain_text(last)
    return list(page.evaluate("[...log.querySelectorAll('span')].map((each) => each.textContent)"))


def downloaded(page: Page) -> list[str]:
    with page.expect_download() as download:
        page.get_by_role("button", name="Download").click()
    return [line.partition(" | ")[2] for line in download.value.path().read_bytes().decode().splitlines()]


def numbered(word: str, count: int) -> list[str]:
    return [f"{word} {number}." for number in range(count)]


def test_a_hidden_tab_loses_and_repeats_no_line(page: Page, console: SmallConsole) -> None:
    task = console.add_task(1, "w1")
    task.print("same", "same", "before")
    page.goto(console.url("logs?of=web"))
    lines_until(page, "before")
    set_hidden(page, True)
    task.print(*numbered("hidden", 1500))
    set_hidden(page, False)
    assert lines_until(page, "hidden 1499.") == ["same", "same", "before", *numbered("hidden", 1500)]
    expect(page.locator("#dropped")).to_be_hidden()

    set_hidden(page, True)
    task.print(*numbered("flood", 6000))
    set_hidden(page, False)
    assert lines_until(page, "flood 5999.") == numbered("flood", 6000)[1000:]
    expect(page.locator("#dropped")).to_contain_text("Earlier lines of web.1 are left out")


def test_the_lines_of_a_host_that_was_cut_off_arrive_later(page: Page, console: SmallConsole) -> None:
    near, far, run = console.add_task(1, "w1"), console.add_task(2, "w2"), console.served.run
    far.print("far before", ago=1)
    page.goto(console.url("logs?of=web"))
    lines_until(page, "far before")
    run(console.hosts["w2"].stop())
    far.print("far meanwhile")
    expect(page.locator("#log .warning")).to_contain_text('node "w2" is not reachable')
    near.print("near much later", ago=-600)
    lines_until(page, "near much later")
    set_hidden(page, True)
    set_hidden(page, False)
    expect(page.locator("#log .warning")).to_have_count(2)
    run(console.hosts["w2"].start())
    assert lines_until(page, "far meanwhile").count("far before") == 1


def test_a_full_page_names_the_tasks_that_it_leaves_out(page: Page, console: SmallConsole) -> None:
    for slot in range(1, 7):
        console.add_task(slot, "w1").print(*numbered(f"match {slot}", 451 if slot == 1 else 1000), ago=10 - slot)
    page.goto(console.url("logs?of=web&q=match"))
    assert len(lines_until(page, "match 6 999.")) == 5000
    expect(page.locator("#dropped")).to_contain_text("its last 5000 lines. Earlier lines of web.1 are left out")
    expect(page.locator("#dropped")).to_be_in_viewport()


def test_the_search_finds_what_the_page_shows_and_long_lines_stay_whole(page: Page, console: SmallConsole) -> None:
    coloured, long = "\x1b[31mERROR\x1b[0m: disk\x1b[K full", "€ " * 65535 + "xERROR: disk full" + " €" * 1000
    console.add_task(1, "w1").print("other", coloured, long)
    page.goto(console.url("logs?of=web"))
    assert lines_until(page, "xERROR") == ["other", "ERROR: disk full", long]
    page.get_by_label("Search").fill("error: disk full")
    assert downloaded(page) == [coloured, long], "the word counts although it was not sent yet"
    page.get_by_label("Search").press("Enter")
    expect(page.locator("#log li")).to_have_count(2)
    assert lines_until(page, "xERROR") == ["ERROR: disk full", long]
    page.goto(console.url("logs?of=web&q=31m&to=2199-01-01T00:00"))
    expect(page.locator("#connection")).to_have_text("ended")
    expect(page.locator("#log span")).to_have_count(0)


def test_from_and_to_have_seconds_and_replace_the_range(page: Page, console: SmallConsole) -> None:
    task, then = console.add_task(1, "w1"), datetime.now(ZoneInfo(ZONE)) - timedelta(hours=1)
    for text, ago in (("early", 3620), ("wanted", 3600), ("late", 3580), ("recent", 1)):
        task.print(text, ago=ago)
    page.goto(console.url("logs?of=web&last=15m"))
    times = {
        label: f"{then + timedelta(seconds=shift):%Y-%m-%dT%H:%M:%S}" for label, shift in (("From", -10), ("To", 10))
    }
    for label, value in times.items():
        page.get_by_label(label, exact=True).fill(value.removesuffix(":00"))
    page.get_by_role("button", name="Show").click()
    assert lines_until(page, "wanted") == ["wanted"]
    expect(page.get_by_label("From", exact=True)).to_have_value(times["From"].removesuffix(":00"))
    page.get_by_label("Time range").select_option("15m")
    page.get_by_role("button", name="Show").click()
    assert lines_until(page, "recent") == ["recent"]


def expect_old_state(page: Page, why: str) -> None:
    expect(page.locator("#notice")).to_contain_text(re.compile(f"This page shows the state of .*{why}"))
    expect(page.locator("#connection")).to_have_text("not connected")
    expect(page.get_by_role("heading", level=1)).to_have_text("?The current health is unknown")
    expect(page.locator(".tiles b").first).to_have_text("? of 3", use_inner_text=True)


def test_a_page_without_its_server_or_its_managers_does_not_look_healthy(
    page: Page, console: SmallConsole, tmp_path: Path
) -> None:
    page.goto(console.url())
    expect(page.locator("#connection")).to_have_text("live")
    console.served.run(console.stop())
    expect_old_state(page, "its server cannot be reached")
    console.served.run(console.start())
    expect(page.locator("#connection")).to_have_text("live")
    expect(page.locator("#verdict")).to_be_visible()

    (tmp_path / "control.sock").unlink()
    set_hidden(page, True)
    set_hidden(page, False)
    expect_old_state(page, "no manager is reachable")
    page.evaluate("new MutationObserver(() => (window.wasLive ||= connection.className === 'live'))"
                  ".observe(connection, { attributes: true })")  # fmt: skip
    with page.expect_response(lambda response: response.request.method == "GET") as attempt:
        pass
    attempt.value.finished()
    assert not page.evaluate("window.wasLive")


def test_a_page_notices_that_its_server_is_silent(page: Page, console: SmallConsole) -> None:
    page.clock.install()
    page.goto(console.url())
    expect(page.locator("#connection")).to_have_text("live")
    page.evaluate("events.onmessage = null")
    page.clock.fast_forward("00:31")
    expect_old_state(page, "does not answer")


def test_a_slow_page_says_that_it_is_slow(page: Page, console: SmallConsole, monkeypatch: pytest.MonkeyPatch) -> None:
    page.goto(console.url())
    expect(page.locator("#connection")).to_have_text("live")
    may_end = threading.Event()
    monkeypatch.setattr(site, "page_at", lambda *arguments: may_end.wait(60) and page_at(*arguments))
    page.evaluate(
        "new MutationObserver(() => (window.wasLost ||= !notice.hidden)).observe(notice, { attributes: true })"
    )
    set_hidden(page, True)
    set_hidden(page, False)
    expect(page.locator("#connection")).to_contain_text("slow, as of")
    console.served.call("CreateService", control.CreateServiceRequest(spec=web("db")))
    may_end.set()
    expect(page.locator("#services > li")).to_have_count(2)
    expect(page.locator("#connection")).to_have_text("live")
    assert not page.evaluate("window.wasLost")


def test_the_filter_keeps_its_result_in_view(page: Page, console: SmallConsole) -> None:
    for slot in range(1, 17):
        console.add_task(slot, "w1")
    console.served.call("CreateService", control.CreateServiceRequest(spec=web("db")))
    page.set_viewport_size({"width": 390, "height": 600})
    page.goto(console.url())
    page.get_by_role("searchbox").fill("db ")
    page.keyboard.press("Enter")
    expect(page.locator("#services > li")).to_have_count(1)
    expect(page.locator("#services > li")).to_be_in_viewport()
