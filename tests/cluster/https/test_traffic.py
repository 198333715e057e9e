"""Requests to the proxies show in the access log, the dashboard and `status`."""

import os
import re
import subprocess

from playwright.sync_api import expect

from tests.support.https.lab import HttpsLab
from tests.support.lab import SWARMCTL
from tests.support.labs.dashboard import TIMEOUT, opened
from tests.support.waiting import eventually


def test_a_service_that_answers_with_errors_is_seen_everywhere(https: HttpsLab) -> None:
    lab = https.lab
    expect.set_options(timeout=TIMEOUT)
    lab.swarmctl("swarm", "update", "--proxy-access-log")
    try:
        https.deploy("till", "--domain=till.test")
        sites = https.sites("till.test")

        def fail_and_look() -> bool:
            for site in sites * 10:
                assert site.request("/status/500?password=sesame").status == 500
            return "service till runs, but" in lab.run("status").stdout

        eventually(fail_and_look, timeout=60)
        with opened(lab) as page:
            expect(page.locator("#services .routes", has_text="till.test").locator(".errors")).to_contain_text(
                "5xx, p95"
            )
            page.locator("#services").get_by_role("link", name=re.compile(r"^\W*till$")).click()
            expect(page.locator("#route-0")).to_contain_text("5xx, p95")

        def logged_by() -> set[str]:
            lines = lab.swarmctl("route", "logs", "--tail=1", "till.test").splitlines()
            return {line.split()[1] for line in lines if " GET till.test /status/500 HTTP/1.1 500 " in line}

        eventually(lambda: logged_by() == {f"till@{host.name}" for host in lab.layout.managers})

        command, environment = [SWARMCTL, "route", "logs", "-f", "-n1", "till"], {**os.environ, "SWARM_LAB": lab.name}
        with subprocess.Popen(["timeout", "60", *command], env=environment, stdout=subprocess.PIPE) as following:
            assert following.stdout is not None and following.stdout.readline()
            sites[-1].request("/later")
            assert any(b" /later " in line for line in following.stdout)
            following.terminate()

        lab.swarmctl("service", "update", "--quiet", "--update-monitor=1s", "--env-add=VERSION=2", "till")
        eventually(lambda: "service till" not in lab.run("status").stdout)
    finally:
        lab.swarmctl("swarm", "update", "--no-proxy-access-log")
