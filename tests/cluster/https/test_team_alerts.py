"""A member's service begins to crash. The member is told, and finds the cause on the dashboard."""

import json
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from orchestrator.lab.monitoring import IMPORT_FLAGS, image_archive
from tests.support.chromium import CHROMIUM
from tests.support.https.visitor import enable_console, invitation_link
from tests.support.lab import temporary_lab
from tests.support.laptop import Laptop
from tests.support.monitoring.webhook import webhook
from tests.support.waiting import eventually

DOMAIN = "console.example.test"
CRASH = "echo opening the queue; sleep 3; echo the queue is gone >&2; exit 3"
TIMEOUT = 180  # seconds


def test_a_member_hears_of_a_crash_and_finds_its_cause(tmp_path: Path) -> None:
    with (
        temporary_lab(1, 0, with_registry=False) as lab,
        webhook(lab.layout.gateway) as (url, messages),
        sync_playwright() as playwright,
    ):
        lab.build_web("shop/web")
        lab.swarmctl("image", "import", *IMPORT_FLAGS, str(image_archive(tmp_path)), "prometheus", timeout=300)
        lab.swarmctl("monitoring", "enable", "--quiet", "--image=prometheus", timeout=300)
        enable_console(lab, DOMAIN)
        lab.swarmctl("team", "create", "shop")
        lab.swarmctl("swarm", "notify", "--team=shop", url)
        ann = Laptop(tmp_path / "ann")
        ann("user", "login", lab.swarmctl("user", "invite", "-q", "ann", "--team=shop"))
        assert "administrator" in ann.refused("swarm", "notify", "--team=shop", "--off")

        lab.swarmctl("service", "create", "--detach", "--name=blog-mail", "shop/web", "sh", "-c", CRASH)
        ann("service", "create", "--detach", "--name=shop-mail", "shop/web", "sh", "-c", CRASH)
        eventually(lambda: len(messages) > 1, timeout=TIMEOUT)
        (told,) = messages[1]["appeared"]
        assert (told["name"], told["kind"], told["team"]) == ("shop-mail", "crashing", "shop")
        assert "exit code 3: the queue is gone" in messages[1]["text"]

        names = f"--host-resolver-rules=MAP *.test {lab.host('m1').address}, MAP * ~NOTFOUND"
        browser = playwright.chromium.launch(
            executable_path=CHROMIUM, args=["--no-sandbox", "--no-proxy-server", names]
        )
        page = browser.new_page(ignore_https_errors=True)
        page.set_default_timeout(TIMEOUT * 1000)
        expect.set_options(timeout=TIMEOUT * 1000)
        page.goto(invitation_link(lab, "eve", "--team=shop:view"))
        page.get_by_role("button", name="Log in").click()
        page.get_by_role("link", name="Dashboards").click()
        expect(page.locator("#problems")).to_contain_text("exit code 3: the queue is gone")
        expect(page.locator("#alerts")).to_contain_text("Service shop-mail keeps failing")
        expect(page.locator(".chart", has_text="Failed tasks")).to_contain_text("shop-mail")
        assert "blog" not in page.content() + json.dumps(messages) and "Hosts" not in page.content()
        page.get_by_role("link", name="logs of shop-mail.1").click()
        expect(page.locator("#log")).to_contain_text("opening the queue")
        for hidden, status in (("type=service&name=blog-mail", 404), ("type=node&name=m1", 403)):
            response = page.goto(f"https://{DOMAIN}/dashboards?{hidden}")
            assert response is not None and response.status == status
        browser.close()
