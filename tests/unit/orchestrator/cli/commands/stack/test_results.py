"""The JSON and the exit codes of `stack deploy` and `stack diff`, against the real API and controllers."""

import json
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.errors import OutcomeUnknown, PermissionDenied

from orchestrator.cli import main
from orchestrator.cli.commands.stack import deploy, diff
from orchestrator.cli.commands.stack.following import Follower
from tests.support.cli.releases import COMPOSE, SECOND, Swarm, swarm
from tests.support.managers.api import DIGEST

__all__ = ["swarm"]

Run = Callable[..., dict[str, Any]]
WITH_PASSWORDS = COMPOSE.replace("'web:1'", "'web:1', environment: [PW=sesame1], command: serve sesame1") + (
    "secrets: {key: {content: sesame1}}\nx-release: {checks: {web: smoke sesame1}}\n"
)


@pytest.fixture
def run(swarm: Swarm, capsys: pytest.CaptureFixture[str]) -> Run:
    """Runs a command on a text, and parses all of its standard output."""

    def run(command: str, text: str, code: int = 0) -> dict[str, Any]:
        swarm.file.write_text(text)
        words = ["stack", *command.split(), "--format=json", "-c", str(swarm.file), "s"]
        exited, (out, err) = main.run(["-H", swarm.served.host, *words]), capsys.readouterr()
        assert exited == code and "sesame" not in out, out + err
        return dict(json.loads(out))

    return run


def test_a_deployment_names_its_release_and_an_unchanged_one_names_none(run: Run) -> None:
    first = run("deploy", WITH_PASSWORDS)
    assert (first["stack"], first["outcome"], first["release"], first["error"]) == ("s", "served", 1, None)
    assert {"name": "web:1", "digest": DIGEST, "in_swarm": False} in first["images"]
    again = run("deploy", WITH_PASSWORDS)
    assert (again["outcome"], again["release"], again["changes"]) == ("unchanged", None, [])


def test_a_failed_release_names_itself_and_not_its_rollback(run: Run) -> None:
    run("deploy", WITH_PASSWORDS)
    failed = run("deploy", WITH_PASSWORDS.replace("web:1", "bad"), 7)
    assert (failed["outcome"], failed["release"], failed["rolled_back_to"]) == ("rolled-back", 2, 1)
    assert failed["failed_service"] == "s_web" and "it is bad" in failed["error"] and failed["changes"] == ["web"]


def test_a_superseded_release_does_not_name_the_later_one(
    run: Run, swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    def overtake(follower: Follower) -> None:
        monkeypatch.undo()
        swarm.deploy(SECOND, "--detach")
        follower.until_finished()

    monkeypatch.setattr(Follower, "until_finished", overtake)
    result = run("deploy", COMPOSE.replace("web:1", "slow"), 4)
    assert (result["outcome"], result["release"]) == ("superseded", 1)


def test_a_deployment_that_does_not_wait_says_how_far_it_has_come(run: Run) -> None:
    run("deploy", COMPOSE)
    result = run("deploy --detach --rehearse", SECOND)
    assert (result["outcome"], result["release"], result["rehearsal"], result["request"]) == ("rehearsing", None, 1, 2)
    result = run("deploy --detach", COMPOSE.replace("web:1", "slow"))
    assert (result["outcome"], result["release"]) == ("updating", 2)


def test_a_deployment_without_a_release_has_a_result_too(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    refused = run("deploy", "services: {web: {imag: x}}", 2)
    assert (refused["outcome"], refused["release"]) == ("failed", None) and "imag" in refused["error"]
    monkeypatch.setattr(deploy, "submit", Mock(side_effect=OutcomeUnknown("the connection broke")))
    assert run("deploy", COMPOSE, 9)["outcome"] == "unknown"


def test_diff_lists_the_changes_without_values_that_may_be_passwords(run: Run) -> None:
    run("deploy", WITH_PASSWORDS)
    assert run("diff --exit-code", WITH_PASSWORDS)["changes"] == []
    text = WITH_PASSWORDS.replace("sesame1", "sesame2").replace("web:1", "web:2")
    found = run("diff", text)
    assert run("diff --exit-code", text, 1) == found
    changes = {each["name"] or each["kind"]: each for each in found["changes"]}
    settings = {each["name"]: each for each in changes["s_web"]["settings"]}
    assert settings["Image"]["added"] == ["web:2"] and settings["Env"]["changed"] == ["PW"]
    assert changes["release policy"]["fields"] == ["checks"]


def test_what_diff_has_not_compared_does_not_count_as_the_same(
    run: Run, swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = WITH_PASSWORDS.replace("configs: [site]", "secrets: [key]")
    run("deploy", text)
    found = run("diff --exit-code", text.replace("'web:1'", "'web:1', build: {dockerfile_inline: FROM x}"), 1)
    assert (found["changes"], found["not_compared"]) == ([], {"builds": ["web:1"], "secrets": []})
    monkeypatch.setattr(diff, "check_with_managers", Mock(side_effect=PermissionDenied("viewers may not ask")))
    assert run("diff --exit-code", text, 1)["not_compared"] == {"builds": [], "secrets": ["s_key"]}
    assert "No difference" not in swarm.run(f"stack diff -c {swarm.file} s")
