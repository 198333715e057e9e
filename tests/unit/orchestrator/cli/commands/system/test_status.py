"""`swarmctl status` and `swarmctl service explain` as users see them."""

import json
from pathlib import Path

import pytest
from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import Finding, GetStatusResponse

from orchestrator.cli import main
from orchestrator.cli.commands.system.status import status_lines
from orchestrator.core.store import Create, Update, copy_of
from tests.support.cli.manager_and_worker import Run, managers, run, uploads
from tests.support.managers.api import ServedApi, web
from tests.support.managers.api_objects import worker

__all__ = ["managers", "run", "uploads"]


def test_the_exit_code_says_whether_the_swarm_is_healthy(managers: ServedApi, run: Run) -> None:
    code, out = run("status")
    assert code == 0 and out.startswith("The swarm is healthy: 1 node, 1 manager (leader host1)")
    assert out.count("- The swarm has one host") == 1 and "!" not in out
    down = copy_of(managers.api.snapshot.nodes["m1"])
    down.status.state = types.NODE_STATE_DOWN
    managers.commit([Update(down)])
    code, out = run("status")
    assert code == 1 and "! node host1 is down" in out
    code, out = run("status", "--format", "json")
    assert code == 1 and json.loads(out)["findings"][0]["name"] == "host1"


@pytest.mark.slow
def test_without_a_leader_any_manager_says_what_it_knows(managers: ServedApi, run: Run) -> None:
    managers.api.log.lose_leadership()
    code, out = run("status")
    assert (
        code == 1 and "! The managers have no leader" in out and "1 manager (no leader, so this may be outdated)" in out
    )


def test_a_screen_shows_what_fits_and_how_to_see_the_rest() -> None:
    findings = [Finding(type="node", name=f"w{n}", problem="is down", advice="start it") for n in range(30)]
    lines = list(status_lines(GetStatusResponse(findings=findings, leader="m1"), 80, 24))
    assert len(lines) <= 23 and lines[-1] == "… and 21 more: swarmctl status | less"
    assert len(list(status_lines(GetStatusResponse(findings=findings, leader="m1"), 80))) == 63


def test_the_volumes_of_a_removed_node_do_not_bury_other_problems(managers: ServedApi, run: Run) -> None:
    lost, names = worker("w1", 2), [f"user-{number:02}" for number in range(40)]
    lost.description.used_volumes.extend(types.UsedVolume(name=name) for name in names)
    other = worker("w2", 3)
    other.status.state = types.NODE_STATE_DOWN
    managers.commit([Create(lost), Create(other)])
    assert run("node", "rm", "--force", "w1")[0] == 0
    code, out = run("status")
    assert code == 1 and "! node w2 is down" in out and len(out.splitlines()) < 30
    assert out.count(", which is gone") == 3
    assert "! 37 more volumes have the problem home-lost: user-03, user-04," in out
    findings = json.loads(run("status", "--format", "json")[1])["findings"]
    assert [each["name"] for each in findings if each["kind"] == "home-lost"] == names


def test_only_volumes_of_one_kind_and_severity_are_summed_up() -> None:
    def some(count: int, kind: str, severity: str) -> list[Finding]:
        like = {"type": "volume", "kind": kind, "severity": severity, "problem": "is unwell"}
        return [Finding(name=f"v{number}", note=severity == "note", **like) for number in range(count)]

    findings = [*some(4, "moving", "warning"), *some(4, "copies-late", "note"), *some(5, "moving", "note")]
    lines = list(status_lines(GetStatusResponse(findings=findings, leader="m1"), 80))
    assert sum("is unwell" in line for line in lines) == 11
    assert lines[-1] == "- 2 more volumes have the note moving: v3, v4"


def test_a_service_explains_its_places(managers: ServedApi, run: Run) -> None:
    spec = web()
    revision = types.ServiceRevision(id="r1", service_id="s1", number=1, spec=spec)
    managers.commit([Create(types.Service(id="s1", spec=spec, revision_id="r1")), Create(revision)])
    code, out = run("service", "explain", "web")
    assert code == 0 and out.startswith("Service web: 0 of 2 tasks running")
    assert "yes, the next" in out
    assert run("service", "explain", "nobody")[0] == 3


def test_a_webhook_gets_a_test_and_its_secret_is_never_printed(managers: ServedApi, run: Run, tmp_path: Path) -> None:
    assert run("swarm", "notify")[0] == 10  # there is none yet
    assert run("swarm", "notify", "https://chat.example/broken")[0] == 10
    file = tmp_path / "url"
    file.write_text("https://chat.example/hooks/secret\n")
    code, out = run("swarm", "notify", f"@{file}")
    assert code == 0 and out.startswith("https://chat.example/… got a test message.") and "secret" not in out
    assert [url for url, _ in managers.api.sent] == ["https://chat.example/hooks/secret"]
    assert run("swarm", "notify", "--off") == (0, "The swarm sends no notifications.\n")
    assert run("swarm", "notify")[0] == 10


@pytest.mark.parametrize("columns", [40, 80, 100])
def test_a_command_stays_in_one_line(columns: int) -> None:
    first, second = (
        "swarmctl volume restore --restart --node NODE data < ARCHIVE",
        "swarmctl volume promote --empty data",
    )
    advice = f"bring the node back. Or continue elsewhere: {first}, or without a backup: {second} (no node has a copy)"
    text = "\n".join(status_lines(GetStatusResponse(findings=[Finding(advice=advice)]), columns))
    assert first in text and second in text


def test_a_members_status_says_nothing_of_the_nodes_whose_problems_it_omits() -> None:
    response = GetStatusResponse(only_teams=True, nodes=2, leader="m1", services=1, running_tasks=2)
    assert list(status_lines(response, 80)) == ["Your services are healthy: 1 service, 2 running tasks"]
    response.leader = ""
    assert "may be outdated" in next(status_lines(response, 200))


@pytest.mark.usefixtures("uploads")
def test_forecasts_name_the_remedy_and_change_nothing(managers: ServedApi, run: Run) -> None:
    before = managers.api.snapshot.index
    expected = """Without w1:
! service web would not return by itself: it needs the volume uploads
! volume uploads would not return by itself: no known copy or backup of it would be left
  → swarmctl volume create --copies 1 --failover 30s uploads
"""
    assert run("status", "--without", "w1") == run("status", "--without", "zone=a") == (0, expected)
    each = json.loads(run("status", "--without", "each", "--format", "json")[1])["forecasts"]
    assert [(one["nodes"], one["keeps_quorum"]) for one in each] == [(["host1"], False), (["w1"], True)]
    assert "service web would return by itself" in run("node", "drain", "--dry-run", "w1")[1]
    removal = expected.replace("Without", "After the removal of")
    assert run("node", "rm", "--dry-run", "--force", "w1") == (0, removal)
    assert run("node", "rm", "--dry-run", "w1") == (10, removal)
    for refused in (
        "status --without w9",
        "status --without zone=b",
        "status --without each --without w1",
        "node rm --dry-run m1",
    ):
        code, out = run(*refused.split())
        assert code and not out
    assert managers.api.snapshot.index == before


@pytest.mark.usefixtures("uploads")
def test_plain_status_sums_up_the_forecast_unless_the_swarm_is_large(
    managers: ServedApi, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main.run(["--host", managers.host, "status"]) == 0
    assert "Forecast: without w1, web would not return by itself" in capsys.readouterr().err
    managers.commit([Create(worker(f"w{number}", number)) for number in range(3, 60)])
    assert main.run(["--host", managers.host, "status"]) == 0
    assert not capsys.readouterr().err


def test_a_name_selects_a_service_or_else_a_stack(managers: ServedApi, run: Run) -> None:
    def create(name: str, stack: str) -> None:
        spec = web()
        spec.name, spec.labels[STACK_LABEL] = name, stack
        managers.commit([Create(types.Service(id=f"id-{name}", spec=spec, stopped=True))])

    create("shop_web", "shop")
    create("blog_web", "blog")
    down = worker("w1", 2)
    down.status.state = types.NODE_STATE_DOWN
    managers.commit([Create(down)])
    stopped = "\n- service shop_web is stopped"
    code, out = run("status", "shop")
    assert code == 0 and out.startswith(f"Stack shop is healthy: 1 service, 0 running tasks\n{stopped}")
    assert "blog" not in out and "w1" not in out and run("status")[0] == 1
    assert run("status", "shop_web")[1].startswith(f"Service shop_web is healthy: 0 running tasks\n{stopped}")
    (forecast,) = json.loads(run("status", "shop", "--without", "host1", "--format", "json")[1])["forecasts"]
    assert [each["name"] for each in forecast["effects"]] == ["shop_web"]
    assert run("status", "shop_web", "--without", "host1") == (2, "")
    assert run("status", "nobody") == (3, "")
    create("shop", "other")
    assert run("status", "shop")[1].startswith("Service shop is healthy")


def test_many_similar_effects_are_summed_up_and_shared_advice_is_given_once() -> None:
    node = {"type": "node", "name": "w1", "kind": "down"}
    like = {
        "type": "volume",
        "kind": "copy-failed",
        "problem": "was not copied",
        "advice": "drain w1",
        "causes": [node],
    }
    findings = [*(Finding(name=f"v{number}", **like) for number in range(6)), Finding(problem="is down", **node)]
    assert list(status_lines(GetStatusResponse(findings=findings, only_teams=True, leader="m1"), 80)) == [
        "1 problem in your teams: 0 services, 0 running tasks",
        "",
        "! node w1 is down",
        "  ↳ volume v0 was not copied",
        "    → drain w1",
        "  ↳ volume v1 was not copied",
        "  ↳ volume v2 was not copied",
        "  ↳ 3 more volumes have the problem copy-failed: v3, v4, v5",
    ]


def test_findings_that_name_each_other_as_causes_are_both_shown() -> None:
    findings = [Finding(name=name, causes=[{"name": other}]) for name, other in ("ab", "ba")]
    lines = list(status_lines(GetStatusResponse(findings=findings), 200))
    assert lines[0].startswith("1 problem") and [line.split()[-1] for line in lines[2:]] == ["b", "a"]
