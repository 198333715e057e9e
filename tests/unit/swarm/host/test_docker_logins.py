"""Logins are found as Docker finds them."""

import base64
import os
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import DeadlineExceeded, FailedPrecondition, InvalidArgument
from swarm.host.docker_logins import encoded, login_from, read_config
from swarm.specs.images.references import registry_of
from swarm.specs.images.registries import registry_name
from swarm.v1.types_pb2 import LoginSpec

PADDED = base64.b64encode(b"ann:sesame\0\0").decode()


@pytest.mark.parametrize(
    ("image", "default", "registry"),
    [
        ("web", "", "docker.io"),
        ("web", "10.0.0.1:5000", "10.0.0.1:5000"),
        ("team/web:1", "10.0.0.1:5000", "10.0.0.1:5000"),
        ("docker.io/team/web", "10.0.0.1:5000", "docker.io"),
        ("index.docker.io/team/web", "", "docker.io"),
        ("Registry.example/web", "", "registry.example"),
        ("localhost/web", "", "localhost"),
    ],
)
def test_the_registry_of_an_image(image: str, default: str, registry: str) -> None:
    assert registry_of(image, default) == registry


def test_a_registry_has_one_name_however_it_is_written() -> None:
    for address in ("https://index.docker.io/v1/", "docker.io", "registry-1.docker.io", "index.docker.io"):
        assert registry_name(address) == "docker.io"
    assert registry_name("http://Reg.example:5000/v2/team") == "reg.example:5000"


@pytest.mark.parametrize(
    ("key", "registry"),
    [
        ("https://index.docker.io/v1/", "docker.io"),
        ("r.example:5000", "r.example:5000"),
        ("https://r.example/v1/", "r.example"),
        ("r.example/team", "r.example"),
    ],
)
async def test_a_login_in_the_file_is_found_for_its_registry_only(key: str, registry: str) -> None:
    config = {"auths": {"": {}, "other.example": {"auth": "b3RoZXI6MQ=="}, key: {"auth": PADDED}}}
    found = await login_from(config, registry)
    assert found == LoginSpec(name=registry, username="ann", password="sesame")
    assert await login_from(config, "r.example:1") is None


async def test_the_exact_name_comes_first() -> None:
    auths = {"https://r.example/v1/": {"auth": "b2xkOjE="}, "r.example": {"auth": PADDED}}
    found = await login_from({"auths": auths}, "r.example")
    assert found is not None and found.username == "ann"


async def test_identity_tokens_are_kept_apart_from_passwords() -> None:
    config = {"auths": {"r.example": {"auth": "YW5uOg==", "identitytoken": "long"}}}
    found = await login_from(config, "r.example")
    assert found == LoginSpec(name="r.example", username="<token>", password="long")
    assert encoded(found)["identitytoken"] == "long"


@pytest.mark.parametrize("entry", [{}, None, 3, {"auth": ""}, {"auth": "?"}, {"auth": "YW5u"}, {"auth": 3}])
async def test_an_entry_without_a_login_is_none(entry: Any) -> None:
    assert await login_from({"auths": {"r.example": entry}}, "r.example") is None
    assert await login_from({"auths": entry}, "r.example") is None


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_file_that_windows_wrote_reads_like_any_other(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "config.json"
    path.write_bytes('{\r\n "auths": {}\r\n}\r\n'.encode(encoding))
    assert read_config(path) == {"auths": {}}


def test_a_damaged_file_is_named_and_a_missing_one_is_empty(tmp_path: Path) -> None:
    assert read_config(tmp_path / "none") == {}
    (tmp_path / "config.json").write_text("{")
    with pytest.raises(InvalidArgument, match=r"config\.json cannot be read, so no login was taken from it: Expecting"):
        read_config(tmp_path / "config.json")


def helper(directory: Path, name: str, script: str) -> None:
    program = directory / f"docker-credential-{name}"
    program.write_text(f"#!/bin/sh\n{script}\n")
    program.chmod(0o755)


@pytest.fixture
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return tmp_path


async def test_a_program_that_holds_the_logins_is_asked_as_docker_does(programs: Path) -> None:
    answer = """read -r server; test "$1" = get && printf '{"ServerURL":"%s","Username":"u@%s","Secret":"s"}' "$server" "$0" """
    for name in ("one", "rest"):
        helper(programs, name, answer.replace("$0", name).replace("read -r server", "server=$(cat)"))
    config = {
        "credHelpers": {"r.example": "one"},
        "credsStore": "rest",
        "auths": {"r.example": {}, "docker.io": {"auth": PADDED}},
    }
    for registry, program in (("r.example", "one"), ("docker.io", "rest")):
        found = await login_from(config, registry)
        assert found == LoginSpec(name=registry, username=f"u@{program}", password="s")


async def test_docker_hub_has_its_own_name_for_these_programs(programs: Path) -> None:
    helper(programs, "x", f'cat >"{programs}/asked"; echo "credentials not found in native keychain"; exit 1')
    assert await login_from({"credsStore": "x"}, "docker.io") is None
    assert (programs / "asked").read_text() == "https://index.docker.io/v1/"


@pytest.mark.parametrize(
    ("script", "sentence"),
    [
        ("echo the store is locked; exit 1", "`docker-credential-x get` failed: the store is locked"),
        ("exit 3", "`docker-credential-x get` failed: exit code 3"),
        ("echo hello", "`docker-credential-x get` did not answer with a login"),
        ("echo '[]'", "`docker-credential-x get` did not answer with a login"),
    ],
)
async def test_a_program_that_fails_is_named(programs: Path, script: str, sentence: str) -> None:
    helper(programs, "x", script)
    with pytest.raises(FailedPrecondition, match="the login for r.example cannot be read: " + sentence):
        await login_from({"credsStore": "x"}, "r.example")


async def test_a_program_that_is_missing_or_hangs_is_named(programs: Path) -> None:
    with pytest.raises(FailedPrecondition, match=r"names the program `docker-credential-none`, which is not installed"):
        await login_from({"credsStore": "none"}, "r.example")
    helper(programs, "x", "sleep 60")
    with pytest.raises(DeadlineExceeded, match=r"r\.example cannot be read: `docker-credential-x` did not end within"):
        await login_from({"credsStore": "x"}, "r.example", timeout=0.2)
