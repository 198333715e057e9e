"""The console and the route option `login`, with real managers and proxies."""

import os
import re
import signal
from collections.abc import Callable, Iterator
from contextlib import closing
from copy import deepcopy
from pathlib import Path

import pytest
from playwright.sync_api import expect, sync_playwright
from swarm.specs.https.console import SITE_LOGIN_PATH

from orchestrator.lab import hosts
from tests.support.chromium import CHROMIUM
from tests.support.https.lab import HttpsLab
from tests.support.https.site import Site
from tests.support.https.visitor import Visitor, enable_console, invitation_link
from tests.support.lab import TestLab, temporary_lab
from tests.support.laptop import Laptop
from tests.support.oidc import oidc_provider, sign_in
from tests.support.waiting import eventually

DOMAIN, SHOP_DOMAIN = "console.example.test", "shop.example.test"  # siblings, so browsers send cookies between them
CONSOLE, SHOP = f"https://{DOMAIN}/", f"https://{SHOP_DOMAIN}/"
OPENS = """url => new Promise(done => {
  window.socket = new WebSocket(url); socket.onopen = () => done(true); socket.onerror = () => done(false)
})"""


@pytest.fixture
def shop(provide_web_image: Callable[[TestLab], None]) -> Iterator[TestLab]:
    """One manager with the console, and a service behind `login`."""
    with temporary_lab(1, 0) as lab:
        provide_web_image(lab)
        lab.swarmctl("team", "create", "shop")
        HttpsLab(lab).deploy("shop-web", f"--domain={SHOP_DOMAIN},login=shop")
        enable_console(lab, DOMAIN)
        yield lab


def test_members_see_their_own_things_until_their_session_ends(shop: TestLab) -> None:
    ann, bob, stranger = (Visitor(shop.host("m1").address) for _ in range(3))
    shop.swarmctl("team", "create", "blog")
    link = invitation_link(shop, "ann", "--team=shop")
    assert stranger.open(link).status == 200  # a chat's preview
    assert b"shop-web" in ann.log_in(link).body
    assert stranger.log_in(link).status == 401
    front = bob.log_in(invitation_link(shop, "bob", "--team=blog"))
    assert front.status == 200 and b"shop-web" not in front.body
    assert (bob.open(f"{CONSOLE}service?name=shop-web").status, bob.open(SHOP).status) == (404, 403)
    assert b"Log in" in stranger.open(SHOP).body

    seen = ann.open(f"{SHOP}?a=%26").json()["headers"]
    assert (seen["x-forwarded-user"], seen.get("cookie"), ann.visited[-1]) == ("ann", None, f"{SHOP}?a=%26")
    with_code = next(url for url in ann.visited if f"{SITE_LOGIN_PATH}?code=" in url)
    assert b"Log in" in stranger.open(with_code).body
    assert stranger.open(re.sub("&state=[^&]*", "", with_code)).status == 401

    ann.cookies[SHOP_DOMAIN].clear()
    tabs = [ann.request(f"{SHOP}{SITE_LOGIN_PATH[1:]}?back=/?tab={number}", Cookie="") for number in range(3)]
    for number, tab in enumerate(tabs):
        assert (ann.open(tab.headers["location"]).status, ann.visited[-1]) == (200, f"{SHOP}?tab={number}")

    domains = ann.open(f"{CONSOLE}domains").body.decode()
    assert SHOP_DOMAIN in domains and DOMAIN not in domains
    eventually(lambda: f"site {SHOP_DOMAIN}" in shop.swarmctl("audit", "--format=json"))
    assert "127.0.0.1" not in shop.swarmctl("audit", "--filter=user=ann", "--format={{.Origin}}").split()

    earlier = deepcopy(ann)
    assert b"Log in" in ann.open(f"{CONSOLE}logout", b"").body
    assert earlier.request(CONSOLE).headers["location"] == "/login"
    eventually(lambda: earlier.request(SHOP).status == 302)

    with closing(Site(DOMAIN, bob.address).connection()) as connection:
        connection.request("GET", "/live/", headers={"Cookie": bob.cookie_header(DOMAIN)})
        stream = connection.getresponse()
        assert stream.status == 200
        shop.swarmctl("user", "rm", "bob")
        eventually(lambda: not stream.read1())
    eventually(lambda: bob.request(CONSOLE).status == 303)


def test_chromium_logs_in_by_provider_and_by_link(shop: TestLab, tmp_path: Path) -> None:
    gateway = shop.layout.gateway
    names = f"--host-resolver-rules=MAP *.test {shop.host('m1').address}, MAP * ~NOTFOUND, EXCLUDE {gateway}"
    shell = f"wss://{DOMAIN}/shell?of={shop.running('shop-web')[0].id}"
    with (
        oidc_provider(tmp_path / "oidc", [f"{CONSOLE}callback"], {"ann": ["devs"]}, gateway) as provider,
        sync_playwright() as playwright,
    ):
        shop.swarmctl("provider", "create", "corp", *provider.flags, "--group=devs=shop")
        flags = ["--no-sandbox", "--no-proxy-server", names]
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=flags)
        context = browser.new_context(ignore_https_errors=True)
        context.set_default_timeout(120_000)
        tab, console = context.new_page(), context.new_page()
        tab.goto(f"{SHOP}?cart=1")
        tab.get_by_role("link", name="Log in with corp").click()
        sign_in(tab, "ann")
        tab.wait_for_url(f"{SHOP}?cart=1")
        assert '"x-forwarded-user": "ann"' in tab.inner_text("body")
        for cookie in context.cookies([CONSOLE, SHOP]):
            assert cookie["name"].startswith("__Host-") and cookie["httpOnly"]

        console.goto(CONSOLE)
        assert (tab.evaluate(OPENS, shell), console.evaluate(OPENS, shell)) == (False, True)
        tab.goto(CONSOLE)
        tab.get_by_role("button", name="Log out").click()
        console.wait_for_url(f"{CONSOLE}login")  # the other tab follows

        laptop = Laptop(tmp_path / "laptop")
        laptop("user", "login", shop.swarmctl("user", "invite", "-q", "cy", "--team=shop:view"))
        tab.goto(laptop("console", "open").strip())
        tab.get_by_role("button", name="Log in").click()
        expect(tab.locator("main")).to_contain_text("shop-web", timeout=120_000)
        browser.close()


def test_a_session_survives_a_new_ca_its_console_and_its_manager() -> None:
    with temporary_lab(2, 0, with_registry=False) as lab:
        lab.swarmctl("swarm", "update", "--proxy-constraint-add", "node.platform.os==linux")
        enable_console(lab, DOMAIN)
        visitor = Visitor(lab.host("m1").address)

        def is_served() -> bool:
            return visitor.request(CONSOLE).status == 200

        visitor.log_in(invitation_link(lab, "alice", "--admin"))
        eventually(is_served)
        lab.swarmctl("swarm", "ca", "--rotate")
        eventually(is_served)
        log = "".join(text for name, text in lab.log_tails(10_000).items() if "m1" in name)
        os.kill(int(re.findall(r"the console runs as process (\d+)", log)[-1]), signal.SIGKILL)
        eventually(lambda: "the console exited" in lab.run("status").stdout)
        eventually(is_served)
        lab.swarmctl("node", "demote", "m1")
        eventually(lambda: not hosts.processes(lab.host("m1")).manager, timeout=120)
        eventually(is_served)
        lab.kill("m1")
        visitor.address = lab.host("m2").address
        eventually(is_served, timeout=120)
        lab.swarmctl("console", "disable")
        eventually(lambda: not HttpsLab(lab).proxies())
