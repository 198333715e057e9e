"""A command answers for its own change, from the command line to the real API. Tasks with the image `slow` never start."""

from unittest.mock import Mock

import pytest

from orchestrator.cli.progress import wait
from tests.support.cli.releases import COMPOSE, Swarm, swarm

__all__ = ["swarm"]


@pytest.fixture
def meanwhile(swarm: Swarm, monkeypatch: pytest.MonkeyPatch):
    """Runs these commands when the next one begins to wait."""
    swarm.deploy(COMPOSE)
    lines, waiting = [], wait.wait

    def interrupted(*arguments, **options) -> None:
        while lines:
            swarm.run(lines.pop(0))
        waiting(*arguments, **options)

    monkeypatch.setattr(wait, "wait", interrupted)
    return lambda *commands: lines.extend(commands)


def container(swarm: Swarm):
    return swarm.api.snapshot.services.by_name("s_web").spec.task.container


def test_an_overtaken_update_fails_and_only_its_next_rollback_changes_nothing(swarm: Swarm, meanwhile) -> None:
    meanwhile("service update -d --image web:fix s_web")
    assert "changed image of service s_web" in swarm.run("service update -q --image slow s_web", 4)
    assert "so nothing rolls back" in swarm.run("service rollback -q s_web")
    assert container(swarm).image == "web:fix"
    swarm.run("service rollback -q s_web")
    assert container(swarm).image == "web:1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("own", "other", "code"),
    [
        ("scale s_web=2", "scale -d s_web=3", 4),
        ("scale s_web=2", "update -d --env-add FIX=1 s_web", 0),
        ("update --env-add A=1 s_web", "update -d --env-add A=1 --env-add B=1 s_web", 0),
        ("update --env-add A=1 s_web", "rollback -d s_web", 4),
        ("update --image bad s_web", "scale -d s_web=2", 7),
        ("update --image bad s_web", "update -d --env-add FIX=1 s_web", 7),
        ("restart s_web", "restart -d s_web", 0),
    ],
)
def test_only_another_value_overtakes_a_command(swarm: Swarm, meanwhile, own: str, other: str, code: int) -> None:
    meanwhile(f"service {other}")
    assert ("overtaken" in swarm.run(f"service {own} -q", code)) == (code == 4)


@pytest.mark.slow
def test_a_deployment_ends_at_once_although_it_waits_for_another_service(swarm: Swarm, meanwhile) -> None:
    meanwhile("service update -d --image web:fix s_web")
    printed = swarm.deploy(COMPOSE.replace("app:1", "slow").replace("web:1", "slow"), code=4)
    assert "superseded" in printed and "changed image of service s_web" in printed
    assert "stays as it is" in swarm.run("stack rollback s") and container(swarm).image == "web:fix"


@pytest.mark.slow
def test_a_rollback_that_changes_nothing_does_not_wait_for_the_other_update(swarm: Swarm, meanwhile) -> None:
    meanwhile("service update -d --image slow s_web")
    swarm.run("service update -q --image web:2 s_web", 4)
    assert "so nothing rolls back" in swarm.run("service rollback -q --wait-timeout 5s s_web")


def test_if_failed_takes_no_release(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    assert "no failed deployment" in swarm.run("stack rollback --if-failed s")
    assert "without --to" in swarm.run("stack rollback --if-failed --to 1 s", 2)


@pytest.mark.slow
@pytest.mark.parametrize("by_release", [False, True])
def test_a_command_that_changes_nothing_does_not_answer_for_an_undone_change(swarm: Swarm, by_release: bool) -> None:
    swarm.deploy(COMPOSE)
    if by_release:
        swarm.deploy(COMPOSE.replace("web:1", "bad"), code=7)
    else:
        swarm.run("service update -q --update-failure-action rollback --image bad s_web", 7)
    for command in ("update s_web", "update --image web:1 s_web", "scale s_web=1"):
        assert "converged" in swarm.run(f"service {command}")


def test_if_failed_keeps_a_good_version_after_a_refused_update(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.run("service update -q --image web:2 s_web")
    swarm.run("service update --limit-memory lots s_web", 2)
    assert "no failed change" in swarm.run("service rollback --if-failed s_web")
    assert "without --to" in swarm.run("service rollback --if-failed --to 1 s_web", 2)
    assert container(swarm).image == "web:2"


@pytest.mark.slow
@pytest.mark.parametrize("action", ["pause", "rollback"])
def test_if_failed_undoes_a_failed_update_once(swarm: Swarm, action: str) -> None:
    swarm.deploy(COMPOSE)
    swarm.run(f"service update -q --update-failure-action {action} --image web:2 s_web")
    swarm.run("service update -q --image bad s_web", 7)
    for _ in range(2):
        swarm.run("service rollback -q --if-failed s_web")
        assert container(swarm).image == "web:2"


@pytest.mark.slow
def test_if_failed_keeps_a_good_version_after_a_failed_command_that_changed_nothing(swarm: Swarm, monkeypatch) -> None:
    swarm.deploy(COMPOSE)
    swarm.run("service update -q --image web:2 s_web")
    with monkeypatch.context() as patched:
        patched.setattr(wait, "wait", Mock(side_effect=wait.NotConverged("a node is lost")))
        swarm.run("service update -q --image web:2 s_web", 7)
    swarm.run("service rollback -q --if-failed s_web")
    assert container(swarm).image == "web:2"


@pytest.mark.slow
def test_a_refused_rollback_does_not_disarm_the_next_one(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.run("service update -q --update-failure-action rollback --image bad s_web", 7)
    swarm.run("service rollback -q s_web", 10)
    assert not any(edit.HasField("failed_at") for edit in swarm.api.snapshot.services.by_name("s_web").edits)
