"""The dashboard in a real browser."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from playwright.sync_api import Page, expect, sync_playwright

from tests.support.lab import SWARMCTL, TestLab

TIMEOUT = 30_000  # milliseconds


@contextmanager
def opened(lab: TestLab) -> Iterator[Page]:
    """The first page of `swarmctl dashboard`."""
    process = subprocess.Popen(
        [str(SWARMCTL), "dashboard", "--no-browser"],
        env={**os.environ, "SWARM_LAB": lab.name},
        stdout=subprocess.PIPE,
        text=True,
    )
    try:
        assert process.stdout is not None
        link = process.stdout.readline().strip()
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
            page = browser.new_page()
            page.set_default_timeout(TIMEOUT)
            page.goto(link)
            yield page
            browser.close()
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(60)


@pytest.mark.essential
def test_a_service_grows_and_breaks_before_the_users_eyes(lab: TestLab) -> None:
    expect.set_options(timeout=TIMEOUT)
    lab.swarmctl("service", "create", "--name", "shop", "web")
    with opened(lab) as page:
        healthy = page.locator(".cells a.good", has_text="✓shop.")
        expect(healthy).to_have_count(1)
        page.locator("#services").get_by_role("link", name="shop").click()
        page.get_by_label("Replicas").fill("3")
        page.get_by_role("button", name="Scale…").click()
        expect(page.get_by_text("Adds 2 tasks")).to_be_visible()
        page.get_by_role("button", name="Confirm").click()
        expect(page.get_by_role("button", name="Scale…")).to_be_visible()  # the change is made
        page.get_by_role("link", name="swarm").click()
        expect(healthy).to_have_count(3)

        broken = ("--args", "sh -c 'echo out of luck; exit 3'", "--update-failure-action", "continue")
        lab.swarmctl("service", "update", "--detach", *broken, "shop")
        page.locator(".cells a.bad", has_text="shop.").first.click()  # the dashboard has updated itself
        expect(page.get_by_text("out of luck").first).to_be_visible()
