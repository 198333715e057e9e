"""Which logins this node gives to buildah, and for which registry each is."""

import asyncio
import base64
import json
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1.types_pb2 import LoginSpec

from agent.images.registry.credentials import Logins, auth_of
from tests.support.waiting import idle


def coded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def login(registry: str, username: str = "ann", password: str = "sesame") -> LoginSpec:
    return LoginSpec(name=registry, username=username, password=password)


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The home directory of swarmd's user, where `docker login` and `podman login` of this host write."""
    for name in ("DOCKER_CONFIG", "REGISTRY_AUTH_FILE", "XDG_CONFIG_HOME"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("XDG_RUNTIME_DIR", str(tmp_path / "run"))
    monkeypatch.setenv("HOME", str(tmp_path))
    return tmp_path


def write(path: Path, content: Any, *, start: bytes = b"") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(start + json.dumps(content, indent=1).replace("\n", "\r\n").encode())


async def test_the_login_of_the_request_comes_first_then_the_swarms_then_the_hosts(home: Path) -> None:
    write(
        home / ".docker/config.json",
        {
            "auths": {
                "https://Swarm.example/v1/": {"auth": coded("host:1")},
                "swarm.example/team": {"auth": coded("host:1")},
                "host.example": {"auth": coded("host:1")},
            },
            "credHelpers": {"swarm.example": "store", "other.example": "store"},
            "credsStore": "desktop",
        },
        start=b"\xef\xbb\xbf",
    )
    write(home / "run/containers/auth.json", {"auths": {"host.example": {"auth": coded("podman:1")}}})
    held = Logins()
    held.use([login("swarm.example"), login("docker.io"), login("mine.example")])
    assert await held.file("mine.example", coded("me:mine")) == {
        "auths": {
            "host.example": {"auth": coded("podman:1")},
            "swarm.example": {"auth": coded("ann:sesame")},
            "https://index.docker.io/v1/": {"auth": coded("ann:sesame")},
            "mine.example": {"auth": coded("me:mine")},
        },
        "credHelpers": {"other.example": "store"},
    }
    found = await held.find("host.example")
    assert found is not None and found.username == "podman"
    assert await held.find("index.docker.io") == login("docker.io")
    assert await held.find("elsewhere.example") is None
    held.use(())
    assert "mine.example" not in (await held.file())["auths"], "a removed login is not used for the next pull"


async def test_buildah_gets_one_login_for_each_registry(home: Path) -> None:
    hub, part = "https://index.docker.io/v1/", {"a.example/team": {"auth": coded("team:1")}}
    tokens = {f"{hub}{kind}-token": {"auth": coded(f"ann:{kind}")} for kind in ("access", "refresh")}
    chosen = {hub: {"auth": coded("ann:sesame")}, "a.example": {"auth": coded("new:1")}}
    write(
        home / ".docker/config.json",
        {"auths": tokens | part | {"https://a.example/v1/": {"auth": coded("old:1")}} | chosen},
    )
    assert (await Logins().file("docker.io"))["auths"] == chosen | part
    assert await Logins().find("docker.io") == login("docker.io")
    write(home / "run/containers/auth.json", {"auths": {"docker.io": {"auth": coded("podman:1")}}})
    assert (await Logins().file("docker.io"))["auths"] == chosen | part | {hub: {"auth": coded("podman:1")}}
    assert await Logins().find("docker.io") == login("docker.io", "podman", "1")


async def test_a_login_for_a_part_of_a_registry_serves_only_that_part(home: Path) -> None:
    users = {"a.example": "all", "a.example/team": "team", "a.example/team/db": "db", "b.example/team": "b"}
    write(home / ".docker/config.json", {"auths": {key: {"auth": coded(f"{user}:1")} for key, user in users.items()}})
    for path, user in (("team/db", "db"), ("team/web", "team"), ("teams/web", "all")):
        assert await Logins().find("a.example", path) == login("a.example", user, "1")
    assert await Logins().find("b.example", "other/web") is None


async def test_an_identity_token_is_passed_as_one() -> None:
    held = Logins()
    held.use([login("r.example", "<token>", "long")])
    assert (await held.file())["auths"] == {"r.example": {"auth": coded("<token>:"), "identitytoken": "long"}}


async def test_a_damaged_file_of_the_host_stops_no_pull(home: Path) -> None:
    (home / ".docker").mkdir()
    (home / ".docker/config.json").write_text("{")
    assert await Logins().file() == {"auths": {}, "credHelpers": {}}
    with pytest.raises(InvalidArgument, match="not base64 of user:password"):
        await Logins().file("r.example", "?")


async def test_a_pull_right_after_the_start_waits_for_the_managers_logins(monkeypatch: pytest.MonkeyPatch) -> None:
    held = Logins()
    held.expect()
    asking = asyncio.create_task(held.of_swarm())
    await idle()
    assert not asking.done()
    held.use([login("r.example")])
    assert set(await asking) == {"r.example"}
    held = Logins(session_timeout=0.01)
    held.use([login("r.example")])
    held.expect()
    assert set(await held.of_swarm()) == {"r.example"}, "without managers, pulls go on with what is known"


def test_a_services_login_is_used_for_its_registry_only() -> None:
    logins = [login("r.example"), login("docker.io", "bob")]
    assert auth_of(logins, "r.example") == coded("ann:sesame")
    assert auth_of(logins, "registry-1.docker.io") == coded("bob:sesame")
    assert auth_of(logins, "r.example:5000") == ""


def install_helper(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    helper = home / "docker-credential-test"
    helper.write_text("""#!/bin/sh\necho '{"Username": "host", "Secret": "fresh"}'\n""")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{home}:/usr/bin:/bin")


async def test_a_login_in_the_hosts_credential_store_is_found(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(home / ".docker/config.json", {"auths": {"r.example": {}}, "credsStore": "test"})
    assert await Logins().find("r.example") is None, "a missing program does not stop public images"
    install_helper(home, monkeypatch)
    assert await Logins().find("r.example") == login("r.example", "host", "fresh")
    for registry in ("r.example", ""):
        assert (await Logins().file(registry))["auths"] == {"r.example": {"auth": coded("host:fresh")}}


async def test_the_hosts_credential_store_needs_no_docker_login(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(home / ".docker/config.json", {"credsStore": "test"})
    assert await Logins().find("r.example") is None
    install_helper(home, monkeypatch)
    assert await Logins().find("r.example") == login("r.example", "host", "fresh")
    assert (await Logins().file("r.example"))["auths"] == {"r.example": {"auth": coded("host:fresh")}}


async def test_the_hosts_helper_follows_a_refused_login_once(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(home / ".docker/config.json", {"credHelpers": {"r.example": "test"}})
    install_helper(home, monkeypatch)
    held = Logins()
    assert await held.fallback("r.example", "") == "", "it was the host's login that was refused"
    held.use([login("r.example")])
    assert await held.fallback("r.example", "") == coded("host:fresh")
    assert await held.fallback("r.example", coded("host:fresh")) == ""
