"""Contexts choose the swarm of a command."""

from collections.abc import Callable
from pathlib import Path

import pytest

from orchestrator.cli import main
from orchestrator.client import ssh
from orchestrator.client.target import Target
from tests.support.cli.scripted import Result

Run = Callable[[str], Result]


@pytest.fixture
def run(capsys: pytest.CaptureFixture[str]) -> Run:
    return lambda line: Result(main.run(line.split()), *capsys.readouterr())


def managers(**flags: str) -> list[str]:
    return [each.address for each in Target(**flags).find().control]


def test_flags_override_variables_and_these_the_context_in_use(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("one", "two"):
        assert run(f"context create {name} --host unix:///nowhere/{name}").code == 0
    assert managers() == []
    run("context use one")
    assert managers() == ["/nowhere/one"]
    assert "one *" in run("context ls").out
    monkeypatch.setenv("SWARM_CONTEXT", "two")
    assert managers() == ["/nowhere/two"]
    monkeypatch.setenv("SWARM_HOST", "/nowhere/three")
    assert "/nowhere/three" in run("node ls").err
    assert "/nowhere/one" in run("--context one node ls").err
    assert "SWARM_HOST overrides" in run("context use two").err


def test_a_context_changes_and_goes(run: Run) -> None:
    run("context create shop --docker host=ssh://ann@shop --description Ours")
    run("context update shop --host /nowhere/shop")
    run("context use shop")
    assert run("context inspect -f {{.Description}}{{.Host}}").lines == ["Ours/nowhere/shop"]
    assert "in use" in run("context rm shop").err
    run("context rm --force shop")
    assert run("context show").lines == run("context ls -q").lines == ["default"]


@pytest.mark.parametrize(
    ("line", "sentence"),
    [
        ("context create shop", "either --host or --lab"),
        ("context create ../shop --host ssh://shop", "no name for a context"),
        ("context create default --host ssh://shop", "exists already"),
        ("context create shop --host ssh://-v", "no address for ssh"),
        ("context create shop --host ssh://shop:99999", "no address for ssh"),
        ("context create shop --host http://shop", "no address of a swarm"),
        ("context create shop --host shop", "needs a certificate"),
        ("context create shop --host shop --tls /nowhere", "lacks node.key"),
        ("context use shop", "was not found"),
        ("--context shop node ls", "was not found"),
        ("context rm default", "always means this host"),
    ],
)
def test_bad_input_makes_nothing(run: Run, line: str, sentence: str) -> None:
    done = run(line)
    assert done.code != 0 and sentence in done.err
    assert run("context ls -q").lines == ["default"]


def test_files_that_users_edited(run: Run, tmp_path: Path) -> None:
    run("context create shop --host /nowhere/shop")
    run("context use shop")
    file = tmp_path / "configuration/swarmctl/contexts/shop.json"
    file.write_text('\ufeff{"host": "/nowhere/edited"}\r\n')
    assert managers() == ["/nowhere/edited"]
    for text in ("", "[]", "{}", '{"host": 1}'):
        file.write_text(text)
        assert "is damaged" in run("node ls").err


def test_addresses_for_ssh() -> None:
    assert ssh.parse("ssh://shop/") == ssh.SshDestination((), "shop", "/run/swarm")
    assert ssh.parse("ssh://ann@[::1]:23/run/x") == ssh.SshDestination(("-l", "ann", "-p", "23"), "::1", "/run/x")
    for address in ("fd00::1", "fd00::1:22", "2001:db8:1:2:3:4:5:6", "::ffff:192.0.2.1"):
        assert ssh.parse(f"ssh://ann@{address}") == ssh.SshDestination(("-l", "ann"), address, "/run/swarm")
    assert ssh.parse("ssh://cafe:23") == ssh.SshDestination(("-p", "23"), "cafe", "/run/swarm")
