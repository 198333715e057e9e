"""Logins at a real identity provider, with Chromium."""

import socket
import subprocess
import time
from collections.abc import Iterator
from urllib.parse import parse_qs, urlsplit

import pytest
from playwright.sync_api import Page, sync_playwright
from swarm.basics.errors import Unauthenticated
from swarm.identity.keys import new_key_and_request
from swarm.v1 import users_pb2 as users

from orchestrator.client.login.addresses import parse_address
from orchestrator.client.login.connection import find_port
from tests.support.chromium import CHROMIUM
from tests.support.laptop import TIMEOUT, Laptop
from tests.support.managers.two_managers import Swarm
from tests.support.oidc import CLIENT_SECRET, OidcProvider, oidc_provider, sign_in
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def callback() -> Iterator[str]:
    """The socket keeps other tests from getting the port. The command can still listen on it."""
    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}/callback"


@pytest.fixture(scope="module")
def provider(swarm: Swarm, callback: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[OidcProvider]:
    with oidc_provider(tmp_path_factory.mktemp("oidc"), [callback], {}) as running:
        swarm.admin("provider", "create", "corp", *running.flags, "--group=cn=devs=shop", "--admin-group=ops")
        yield running
        swarm.admin("provider", "rm", "corp")
        assert "group" not in swarm.admin("user", "ls")


@pytest.fixture
def page() -> Iterator[Page]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=CHROMIUM, args=["--no-sandbox"])
        page = browser.new_page(ignore_https_errors=True)
        page.set_default_timeout(1000 * TIMEOUT)
        yield page
        browser.close()


def printed_url(login: subprocess.Popen[str]) -> str:
    request, url = login.stdout.readline(), login.stdout.readline().strip()
    assert url.startswith("https://"), request
    return url


def test_the_browser_logs_in_with_the_rights_of_the_groups(
    swarm: Swarm, provider: OidcProvider, callback: str, page: Page, laptop: Laptop
) -> None:
    assert CLIENT_SECRET not in swarm.admin("provider", "inspect", "corp")
    provider.set_groups({"olga": ["cn=devs", "other"]})
    flag = f"--callback-port={urlsplit(callback).port}"
    with laptop.running("user", "login", swarm.address("address"), flag) as login:
        url = printed_url(login)
        assert page.goto(f"{callback}?code=x&state=forged").status == 400
        page.goto(url)
        sign_in(page, "olga")
        assert "Logged in as olga (shop:deploy)" in login.communicate(timeout=TIMEOUT)[0]
    assert "return to the terminal" in page.text_content("pre")
    assert "identity provider" in swarm.admin.refused("user", "invite", "olga")

    swarm.admin("provider", "update", "--group=cn=devs=shop:view", "corp")
    eventually(lambda: "shop:view" in laptop("user", "whoami"))
    provider.set_groups({})
    with laptop.running("user", "login", flag) as login:
        page.goto(printed_url(login))
        assert "in no group" in login.communicate(timeout=TIMEOUT)[0]
    eventually(lambda: "no team" in laptop("user", "whoami"))


def test_the_device_flow_logs_in(swarm: Swarm, provider: OidcProvider, page: Page, laptop: Laptop) -> None:
    provider.set_groups({"dev": ["ops"]})
    address = swarm.address("address")
    port, _ = find_port(parse_address(address))
    grant = port.call(lambda stub: stub.StartLogin, users.StartLoginRequest()).grant
    unconfirmed = users.LogInRequest(csr_pem=new_key_and_request("").csr_pem, grant=grant)
    assert port.call(lambda stub: stub.LogIn, unconfirmed) == users.LogInResponse(pending=True)
    with laptop.running("user", "login", address, "--device") as login:
        page.goto(printed_url(login), wait_until="commit")
        page.get_by_role("button", name="Continue").click()
        sign_in(page, "dev")
        assert "Logged in as dev (admin)" in login.communicate(timeout=TIMEOUT)[0]
    assert "group ops" in laptop("user", "ls")


def test_a_code_works_once_and_only_for_its_own_login(
    swarm: Swarm, provider: OidcProvider, callback: str, page: Page
) -> None:
    provider.set_groups({"cody": ["ops"]})
    port, _ = find_port(parse_address(swarm.address("address")))
    own, other = (port.call(lambda stub: stub.StartLogin, users.StartLoginRequest(redirect_uri=callback)) for _ in "12")
    page.goto(own.url)
    with page.expect_request(lambda request: request.url.startswith(callback)) as redirect:
        sign_in(page, "cody")
    own.grant.code = other.grant.code = parse_qs(urlsplit(redirect.value.url).query)["code"][0]

    def log_in(grant: users.ProviderGrant) -> str:
        request = users.LogInRequest(csr_pem=new_key_and_request("").csr_pem, grant=grant)
        return port.call(lambda stub: stub.LogIn, request).identity.name

    with pytest.raises(Unauthenticated):
        log_in(other.grant)
    assert log_in(own.grant) == "cody"
    with pytest.raises(Unauthenticated):
        log_in(own.grant)


def test_a_job_exchanges_its_token_once(swarm: Swarm, provider: OidcProvider, laptop: Laptop) -> None:
    create = ("user", "create", "pipeline", "--team=shop", f"--job-issuer={provider.issuer}")
    assert "every job" in swarm.admin.refused(*create)
    swarm.admin(*create, "--job-claim=repository_id=7")
    address = swarm.address("address")
    login = ("user", "login", address, "--job-token=-")
    claims = {"aud": find_port(parse_address(address))[1].cluster_id, "repository_id": "7"}
    token = provider.job_token(**claims)
    assert "unknown CA" in laptop.refused(*login, stdin=token)
    swarm.admin("user", "update", f"--job-issuer-ca={provider.ca}", "pipeline")
    for wrong, message in (
        (provider.job_token(**claims | {"aud": "other"}), "another audience"),
        (provider.job_token(**claims | {"repository_id": "8"}), "no user's --job-issuer"),
        (provider.job_token(**claims, exp=int(time.time()) - 600), "expired"),
        (token.rpartition(".")[0] + ".", "not signed"),
    ):
        assert message in laptop.refused(*login, stdin=wrong)
    assert laptop(*login, stdin=token) == "Logged in as pipeline (shop:deploy)."
    laptop("user", "logout")
    assert "used already" in laptop.refused(*login, stdin=token)
