"""The dashboard in a real browser."""

import json
import re
from collections.abc import Callable
from pathlib import Path

from playwright.sync_api import expect

from tests.support.lab import TestLab, temporary_lab
from tests.support.labs.dashboard import TIMEOUT, opened
from tests.support.waiting import eventually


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
        page.get_by_role("link", name="Terminal", exact=True).click()
        expect(page.locator("#terminal")).to_contain_text("#")
        page.keyboard.type("echo $((6 * 7))ü; exit 3\n")
        expect(page.locator("#terminal")).to_contain_text(re.compile("42ü.*exited with code 3"))
        page.get_by_role("link", name="swarm").click()
        expect(healthy).to_have_count(3)

        broken = ("--args", "sh -c 'echo out of luck; exit 3'", "--update-failure-action", "continue")
        lab.swarmctl("service", "update", "--detach", "--update-order=stop-first", *broken, "shop")
        page.locator(".cells a.bad", has_text="shop.").first.click()  # the dashboard has updated itself
        expect(page.get_by_text("out of luck").first).to_be_visible()


def test_a_release_is_rolled_back_and_a_shell_ends_with_its_page(
    provide_web_image: Callable[[TestLab], None], tmp_path: Path
) -> None:
    expect.set_options(timeout=TIMEOUT)
    file = tmp_path / "compose.yaml"
    with temporary_lab(1, 0) as lab:
        provide_web_image(lab)
        for version in ("one", "two"):
            web = {"image": "web", "environment": {"V": version}, "deploy": {"update_config": {"monitor": "1s"}}}
            file.write_text(json.dumps({"services": {"web": web}}))
            lab.swarmctl("stack", "deploy", "-c", str(file), "shop")
        with opened(lab) as page:
            page.get_by_role("link", name="stack shop").click()
            page.get_by_role("button", name="Roll back to #1…").click()
            page.get_by_role("button", name="Confirm").click()
            expect(page.locator("#releases")).to_contain_text("#3 current", timeout=3 * TIMEOUT)

            page.get_by_role("link", name="shop_web").click()
            page.get_by_role("link", name="Terminal", exact=True).click()
            screen = page.locator("#terminal")
            expect(screen).to_contain_text("#")
            size = page.evaluate("`${terminal.rows} ${terminal.cols}`")
            page.keyboard.type("echo $$ >/dev/shm/shell; echo $V $(stty size)\n")
            expect(screen).to_contain_text(f"one {size}")
            page.keyboard.press("Shift+Tab")
            expect(page.get_by_role("link", name="shop_web")).to_be_focused()
            page.get_by_role("link", name="Audit log").click()
            expect(page.locator("#audit")).to_contain_text("access exec")
            is_gone = "read pid </dev/shm/shell && test ! -e /proc/$pid"
            eventually(lambda: lab.run("exec", "shop_web", "sh", "-c", is_gone).returncode == 0, timeout=90)


def test_logs_are_searched_and_downloaded_and_the_stack_is_removed(lab: TestLab, tmp_path: Path) -> None:
    expect.set_options(timeout=TIMEOUT)
    script = "trap exit TERM; echo Error one; echo error two >&2; seq 300; sleep 1000 & wait"
    file = tmp_path / "compose.yaml"
    file.write_text(json.dumps({"services": {"talk": {"image": "web", "entrypoint": ["sh", "-c", script]}}}))
    lab.swarmctl("stack", "deploy", "-c", str(file), "chat")
    eventually(
        lambda: (
            lab.swarmctl("stack", "logs", "--raw", "--grep", "^.00$", "--tail", "2", "chat").split() == ["200", "300"]
        )
    )
    with opened(lab) as page:
        page.get_by_role("link", name="stack chat").click()
        page.get_by_role("link", name="Logs", exact=True).click()
        page.get_by_label("Search").fill("ERROR")
        page.keyboard.press("Enter")
        expect(page.locator("#log li")).to_have_count(2)
        with page.expect_download() as download:
            page.get_by_role("button", name="Download").click()
        lines = download.value.path().read_text().splitlines()
        assert {line.partition(" | ")[2] for line in lines} == {"Error one", "error two"}

        page.get_by_role("link", name="Stack chat").click()
        page.get_by_role("button", name="Remove…").click()
        page.get_by_role("button", name="Confirm").click()
        expect(page.get_by_role("heading")).to_have_text("Stack chat was removed")
    assert "chat" not in lab.swarmctl("service", "ls") + lab.swarmctl("network", "ls")
