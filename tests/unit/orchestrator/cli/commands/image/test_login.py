"""`swarmctl login`, `logout` and `registry ls`, against a real API. Only the registry is not there."""

import io
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import PermissionDenied
from swarm.v1.types_pb2 import LoginSpec

from orchestrator.api.credentials import login_for
from orchestrator.cli import main
from tests.support.managers.api import ServedApi

Swarmctl = Callable[..., tuple[int, str, str]]


@pytest.fixture
def managers(tmp_path: Path) -> Iterator[ServedApi]:
    with ServedApi(tmp_path / "control.sock", lambda _: Any) as made:
        yield made


@pytest.fixture(autouse=True)
def asked(monkeypatch: pytest.MonkeyPatch) -> list[LoginSpec]:
    """The logins that registries were asked about. They accept the password `sesame`."""
    logins: list[LoginSpec] = []

    async def ask(login: LoginSpec, _: Any) -> None:
        logins.append(login)
        if login.password != "sesame":
            raise PermissionDenied(f"the registry {login.name} refuses this login")

    monkeypatch.setattr("orchestrator.api.control.ask_registry", ask)
    return logins


@pytest.fixture
def swarmctl(managers: ServedApi, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> Swarmctl:
    def run(*words: str, stdin: str = "") -> tuple[int, str, str]:
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin.encode())))
        code = main.run(["--host", managers.host, *words])
        captured = capsys.readouterr()
        return code, captured.out, captured.err

    return run


def test_a_login_is_checked_stored_listed_replaced_and_removed(managers: ServedApi, swarmctl: Swarmctl) -> None:
    login = ("login", "--password-stdin", "https://R.example:5000/v2/", "-u")
    assert swarmctl(*login, "ann", stdin="sesame\r\n") == (0, "Login Succeeded\n", "")
    assert swarmctl(*login, "bob", stdin="sesame") == (0, "Login Succeeded\n", "")
    code, out, err = swarmctl(*login, "eve", stdin="wrong\n")
    assert (code, out) == (6, "") and "the registry r.example:5000 refuses this login" in err
    found = login_for(managers.api.snapshot, "r.example:5000")
    assert found is not None and (found.username, found.password) == ("bob", "sesame")
    for form in ([], ["--format", "json"], ["--format", "full"], ["--format", "{{.Registry}} {{.User}}"]):
        code, out, _ = swarmctl("registry", "ls", *form)
        assert code == 0 and "r.example:5000" in out and "bob" in out and "sesame" not in out
    assert swarmctl("logout", "r.example:5000") == (0, "Removing login credentials for r.example:5000\n", "")
    assert swarmctl("logout", "r.example:5000") == (0, "Not logged in to r.example:5000\n", "")
    assert login_for(managers.api.snapshot, "r.example:5000") is None


def test_without_a_registry_it_is_docker_hub(managers: ServedApi, swarmctl: Swarmctl) -> None:
    code, _, err = swarmctl("login", "-u", "ann", "-p", "sesame")
    assert code == 0 and "--password-stdin" in err, "a password in the command line is not safe"
    assert swarmctl("registry", "ls", "-q")[1] == "docker.io\n"
    assert swarmctl("logout")[1] == "Removing login credentials for docker.io\n"


def test_a_login_can_be_stored_without_asking(swarmctl: Swarmctl, asked: list[LoginSpec]) -> None:
    assert swarmctl("login", "--no-check", "-u", "ann", "--password-stdin", "r.example", stdin="x")[0] == 0
    assert asked == []


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["-u", "ann"], "there is no terminal to ask for the password; give it with --password-stdin"),
        (["--password-stdin"], "needs the user name as well"),
        (["-u", "ann", "-p", "x", "--password-stdin"], "exclude each other"),
        (["-u", "ann", "--password-stdin"], "the password is empty"),
    ],
)
def test_a_login_that_lacks_something_is_refused(swarmctl: Swarmctl, words: list[str], sentence: str) -> None:
    code, out, err = swarmctl("login", *words, "r.example")
    assert (code, out) == (2, "") and sentence in err
