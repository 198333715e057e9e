"""Opens the dashboard of a lab in a real browser."""

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Page, sync_playwright

from tests.support.chromium import CHROMIUM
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
            browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
            page = browser.new_context().new_page()  # so that a test can open further tabs
            page.set_default_timeout(TIMEOUT)
            page.goto(link)
            yield page
            browser.close()
    finally:
        process.send_signal(signal.SIGINT)
        process.wait(60)
