"""Logins with real managers and commands, at stand-ins for the providers that teams have."""

import socket
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import ExitStack

import pytest

from orchestrator.client.login.addresses import parse_address
from orchestrator.client.login.connection import find_port
from tests.support import providers
from tests.support.commands import swarmctl
from tests.support.laptop import TIMEOUT, Laptop
from tests.support.managers.two_managers import Swarm, two_managers
from tests.support.providers import CLIENT, SECRET, TV_CLIENT, TV_SECRET, Provider

pytestmark = [pytest.mark.slow, pytest.mark.filterwarnings("ignore:EdDSA is deprecated")]

LOGGED_IN = "(shop:deploy)."
Register = Callable[..., Provider]


@pytest.fixture
def swarm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Swarm]:
    """Together these tests would exceed the managers' limit on logins."""
    with two_managers(tmp_path_factory.mktemp("users")) as started:
        yield started


@pytest.fixture
def register(swarm: Swarm) -> Iterator[Register]:
    """Starts a stand-in, and makes it the provider "idp"."""
    with ExitStack() as stack:

        def registered(kind: type[Provider], *flags: str) -> Provider:
            provider = stack.enter_context(providers.running(kind))
            client = f"--issuer={provider.issuer}", f"--client-id={CLIENT}", "--client-secret-file=-"
            swarm.admin("provider", "create", "idp", *client, "--group=devs=shop", *flags, stdin=SECRET)
            stack.callback(swarm.admin, "provider", "rm", "idp")
            return provider

        yield registered


class User:
    """Its methods return all that `user login` prints."""

    def __init__(self, swarm: Swarm, laptop: Laptop) -> None:
        self._laptop, self._login = laptop, ("user", "login", swarm.address("address"), "--provider=idp")

    def by_device(self) -> str:
        done = swarmctl((*self._login, "--device"), self._laptop.environment, "", TIMEOUT)
        return done.stdout + " ".join(done.stderr.split())

    def by_browser(self) -> str:
        with socket.socket() as reserved:  # the command can still listen on its port
            reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            reserved.bind(("127.0.0.1", 0))
            with self._laptop.running(*self._login, f"--callback-port={reserved.getsockname()[1]}") as login:
                request, url = login.stdout.readline(), login.stdout.readline().strip()
                assert url.startswith("http://127.0.0.1:"), request
                urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=TIMEOUT).close()
                return " ".join(login.communicate(timeout=TIMEOUT)[0].split())


@pytest.fixture
def user(swarm: Swarm, laptop: Laptop) -> User:
    return User(swarm, laptop)


@pytest.mark.parametrize(
    "kind", [providers.Okta, providers.Dex, providers.PocketId, providers.OnlyBasic, providers.OnlyPost]
)
def test_both_flows_log_in(register: Register, user: User, kind: type[Provider]) -> None:
    register(kind)
    assert LOGGED_IN in user.by_browser()
    assert LOGGED_IN in user.by_device()


def test_google_has_no_groups_and_another_client_for_devices(swarm: Swarm, register: Register, user: User) -> None:
    register(providers.Google, "--scope=groups")
    assert "(invalid_scope: The scope groups is unknown.)" in user.by_browser()
    swarm.admin("provider", "update", "--scope=email", "idp")
    refusal = user.by_browser()
    assert 'has no claim "groups"' in refusal and "'hd'" in refusal
    swarm.admin("provider", "update", "--groups-claim=hd", "--group=example.com=shop", "idp")
    assert f"ann@example.com {LOGGED_IN}" in user.by_browser()
    assert "This type of client has no device flow." in user.by_device()
    flags = f"--device-client-id={TV_CLIENT}", "--device-client-secret-file=-"
    swarm.admin("provider", "update", *flags, "idp", stdin=TV_SECRET)
    swarm.admin("provider", "update", "--session-duration=1h", "idp")
    assert TV_SECRET not in swarm.admin("provider", "inspect", "idp")
    assert f"ann@example.com {LOGGED_IN}" in user.by_device()


def test_an_unverified_address_gives_no_rights(register: Register, user: User) -> None:
    provider = register(providers.Google, "--groups-claim=email", "--group=ann@example.com=shop")
    del provider.claims["email_verified"]
    provider.userinfo["email_verified"] = False
    assert "has not verified" in user.by_browser()
    provider.userinfo["email_verified"] = True
    assert LOGGED_IN in user.by_browser()


def test_entra_needs_localhost_and_no_secret_from_devices(swarm: Swarm, register: Register, user: User) -> None:
    register(providers.Entra, "--callback-host=localhost")
    assert "--callback-host" in swarm.admin.refused("provider", "update", "--callback-host=other.test", "idp")
    assert LOGGED_IN in user.by_browser()
    assert "AADSTS700025: A public client must send no secret. Trace ID: 7" in user.by_device()
    swarm.admin("provider", "update", f"--device-client-id={CLIENT}", "idp")
    assert LOGGED_IN in user.by_device()


def test_a_refusal_shows_the_groups_as_keycloak_sent_them(swarm: Swarm, register: Register, user: User) -> None:
    register(providers.Keycloak)
    assert "the provider sent '/devs', '/ops/eu'" in user.by_browser()
    swarm.admin("provider", "update", "--group=/devs=shop", "idp")
    assert LOGGED_IN in user.by_browser()


def test_authentiks_algorithm_and_limit_are_named(register: Register, user: User) -> None:
    register(providers.Authentik)
    assert "algorithm HS256 is not accepted" in user.by_browser()
    assert "limits how many logins" in user.by_device()


def test_a_providers_explanation_never_shows_the_secret(swarm: Swarm, register: Register, user: User) -> None:
    register(Provider)
    swarm.admin("provider", "update", "--client-secret-file=-", "idp", stdin="mistyped")
    assert "(invalid_client: The secret (secret) is wrong.)" in user.by_browser()


@pytest.mark.parametrize(
    ("kind", "path", "warning"),
    [
        (Provider, "", ""),
        (Provider, "/", "reports its URL as"),
        (Provider, "/x", "no such realm"),
        (providers.Authentik, "", "no keys"),
    ],
)
def test_a_new_provider_is_tried(swarm: Swarm, kind: type[Provider], path: str, warning: str) -> None:
    with providers.running(kind) as provider:
        words = "provider", "create", "idp", f"--issuer={provider.issuer}{path}", "--client-id=swarm"
        done = swarmctl(words, swarm.admin.environment, "", TIMEOUT)
    swarm.admin("provider", "rm", "idp")
    assert done.returncode == 0
    assert warning in " ".join(done.stderr.split()) if warning else not done.stderr


def test_only_the_log_says_which_claim_of_a_gitlab_job_differs(swarm: Swarm, laptop: Laptop) -> None:
    address = swarm.address("address")
    login = "user", "login", address, "--job-token=-"
    with providers.running(Provider) as gitlab:
        trust = f"--job-issuer={gitlab.issuer}", "--job-claim=project_id=7", "--job-claim=ref=refs/heads/main"
        swarm.admin("user", "create", "gitlab", "--team=shop", *trust)
        audience = find_port(parse_address(address))[1].cluster_id
        token = gitlab.signed({"aud": audience, "project_id": "7", "ref": "main", "ref_path": "refs/heads/main"})
        assert "refs/heads" not in laptop.refused(*login, stdin=token)
        logs = swarm.first.stderr.read_text() + swarm.second.stderr.read_text()
        assert "user 'gitlab' needs ref='refs/heads/main', but the token has 'main'" in logs
        swarm.admin("user", "update", "--job-claim=project_id=7", "--job-claim=ref_path=refs/heads/main", "gitlab")
        assert LOGGED_IN in laptop(*login, stdin=token)
    swarm.admin("user", "rm", "gitlab")


def test_a_removed_user_of_a_provider_cannot_return_unless_it_is_forgotten(
    swarm: Swarm, register: Register, user: User
) -> None:
    register(Provider)
    assert LOGGED_IN in user.by_browser()
    (name,) = swarm.admin("user", "ls", "--quiet").split()
    swarm.admin("user", "rm", name)
    assert "is disabled" in user.by_browser()
    swarm.admin("user", "rm", "--force", name)
    assert LOGGED_IN in user.by_browser()
