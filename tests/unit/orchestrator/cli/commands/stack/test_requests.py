"""`x-release` and the history of requests, from the command line to the real API."""

import sys
from unittest.mock import Mock

import grpc
import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.v1 import control_pb2 as control
from swarm.v1.control_pb2 import DeployStackRequest
from swarm.v1.control_pb2_grpc import ControlStub

from orchestrator.cli.commands.stack import images
from orchestrator.cli.formatting import output
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.store import Update, copy_of
from tests.support.cli.releases import COMPOSE, SECOND, Swarm, swarm
from tests.support.waiting import eventually

__all__ = ["swarm"]

POLICY = "x-release: {rehearse: true, checks: {web: smoke --all}, allow-egress: ['10.0.0.9:443']}\n"
WITH_DATA = COMPOSE.replace("'web:1'", "'web:1', volumes: ['rows:/rows']") + "volumes: {rows: {}}\n"


def requests(swarm: Swarm) -> list[str]:
    return swarm.run("stack history --requests --format {{.Trigger}}|{{.Stage}}|{{.Release}} s").splitlines()[::-1]


def test_the_file_asks_for_a_rehearsal_and_flags_override_it_once(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE + POLICY)
    assert "Rehearsal 1 continues" in swarm.deploy(SECOND + POLICY, "--detach --one-way")
    spec = swarm.api.snapshot.releases.rehearsals_of("s")[0].rehearsal.spec
    assert (spec.checks[0].command, spec.egress, spec.one_way) == (["smoke", "--all"], ["10.0.0.9:443"], True)
    assert "Request 2 (rehearsing): " in swarm.run("stack history s")
    assert "does not wait for approval" in swarm.run("stack approve s 2", 10)
    swarm.deploy(SECOND + POLICY, "-q --no-rehearse")
    assert "Rehearsal 2 continues" in swarm.deploy("services: {web: {image: 'app:2'}}", "--detach")
    assert "Removing the release policy" in swarm.deploy(SECOND)
    stages = ["served|1", "superseded|", "served|2", "superseded|", "unchanged|2"]
    assert requests(swarm) == [f"deploy|{each}" for each in stages]


def test_the_notes_of_the_history_fit_a_terminal(swarm: Swarm, monkeypatch: pytest.MonkeyPatch) -> None:
    swarm.deploy(COMPOSE + POLICY)
    swarm.deploy(SECOND + POLICY, "--detach")
    monkeypatch.setenv("COLUMNS", "40")
    monkeypatch.setattr(output, "is_terminal", lambda stream=None: stream is sys.stderr)
    notes = swarm.run("stack history s").partition("\nRehearsal 1")[2].splitlines()
    assert len(notes) > 2 and max(map(len, notes)) <= 40


def test_a_rollback_undoes_nothing_after_a_rehearsal_that_could_not_begin(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.deploy(WITH_DATA)
    assert "--yes" in swarm.deploy(WITH_DATA.replace("rows:", "other:"), "--rehearse", 10)
    assert "stays on release 2" in swarm.run("stack rollback s")
    assert requests(swarm)[2:] == ["deploy|failed|", "rollback|unchanged|2"]
    assert "Rehearsal 1" in swarm.deploy(WITH_DATA.replace("rows:", "other:"), "--rehearse --yes --detach")


@pytest.mark.slow
def test_a_rollback_undoes_nothing_after_a_deployment_that_was_not_accepted(
    swarm: Swarm, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(images, "build_image", Mock(side_effect=FailedPrecondition("RUN failed")))
    swarm.deploy("services: [", code=2)
    swarm.run("stack history s", 3)
    swarm.deploy(COMPOSE)
    for text, name, code, reason in (
        ("services: [", "s", 2, "its files are invalid"),
        ("name: s\nservices: {web: {imag: x}}", "", 2, "its files are invalid"),
        ("services: {web: {build: {dockerfile_inline: FROM x}}}", "s", 10, "a build failed"),
        (COMPOSE + "x-release: {prove-backups: '@daily'}", "s", 10, "it was refused"),
    ):
        swarm.deploy(SECOND)
        swarm.file.write_text(text)
        swarm.run(f"stack deploy -c {swarm.file} {name}", code)
        assert "stays on release 2" in swarm.run("stack rollback s")
        assert reason in swarm.run("stack history --requests s")
    swarm.deploy(SECOND)
    swarm.deploy("services: [", "--rehearse-only", 2)
    assert "to release 1" in swarm.run("stack rollback s")


@pytest.mark.slow
def test_a_rollback_undoes_nothing_after_the_same_files_failed_for_lack_of_a_node(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.deploy(SECOND)
    swarm.run("node update --availability pause m1")
    for command in ("stop", "start --detach"):
        swarm.run(f"service {command} {swarm.run('service ls -q')}")
    eventually(lambda: not swarm.images())
    swarm.deploy(SECOND, "-q --wait-timeout 1s", 7)
    assert "stays on release 2" in swarm.run("stack rollback --detach s")


def test_a_rollback_that_changed_nothing_stays_so_if_its_client_repeats_the_call(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.deploy(SECOND)
    request = control.RollBackStackRequest(name="s", request_id="lost-response")
    with grpc.insecure_channel(swarm.served.host) as channel:
        stub = ControlStub(channel)
        stub.AbandonDeployment(control.AbandonDeploymentRequest(name="s", reason="a typo"))
        responses = [stub.RollBackStack(request) for _ in range(2)]
    assert [(each.is_new, each.release.number) for each in responses] == [(False, 2)] * 2


@pytest.mark.slow
def test_a_diff_shows_the_policy_and_a_rollback_keeps_it(swarm: Swarm) -> None:
    def diff(text: str) -> str:
        swarm.file.write_text(text)
        return swarm.run(f"stack diff -c {swarm.file} s")

    swarm.deploy(COMPOSE)
    assert "Changed release policy\n  ~ rehearse\n  ~ checks\n  ~ allow-egress\n" in diff(COMPOSE + POLICY)
    swarm.deploy(SECOND + POLICY, "-q --no-rehearse")
    swarm.run("stack rollback s")
    assert "No difference" in diff(COMPOSE + POLICY)
    assert "Removed release policy" in diff(COMPOSE)
    assert "policy" not in diff("services: {web: {image: 'web:1'}}")


def test_the_schedule_of_the_proof_comes_and_goes_with_the_file(swarm: Swarm) -> None:
    def schedule_after(text: str, flags: str = "") -> str:
        swarm.deploy(text, f"--detach {flags}")
        return stored_stack_or_empty(swarm.api.snapshot, "s").scheduled.cron

    plain = WITH_DATA.replace("'web:1'", "'web:1', x-clone: {restore: [restore]}")
    daily = plain + "x-release: {prove-backups: '@daily'}"
    assert schedule_after(daily) == "@daily"
    assert schedule_after(daily, "--rehearse-schedule @weekly") == "@weekly"
    assert schedule_after(daily) == "@daily"
    assert schedule_after(plain) == ""


@pytest.mark.parametrize(
    ("policy", "code", "message"),
    [
        ("{rehears: true}", 2, "do you mean rehearse?"),
        ("{checks: {wbe: smoke}}", 2, "there is no service 'wbe'"),
        ("{checks: {web: ''}}", 2, "needs a command"),
        ("{allow-egress: nowhere}", 2, "is not a destination"),
        ("{prove-backups: often}", 2, "prove-backups"),
        ("{prove-backups: '@daily'}", 10, "has backups"),
        ("&anchor {image: app}", 0, "ignored"),
    ],
)
def test_a_wrong_policy_is_named(swarm: Swarm, policy: str, code: int, message: str) -> None:
    assert message in swarm.deploy(f"{COMPOSE}x-release: {policy}", code=code)


def test_the_check_of_a_flag_runs_with_a_warning_if_a_shell_would_read_it_differently(swarm: Swarm) -> None:
    swarm.deploy(COMPOSE)
    swarm.file.write_text(SECOND)
    words = ["--detach", "--rehearse", "--rehearse-check", "web=wget http://web/?a=1&b=2"]
    assert "--rehearse-check: no shell runs this" in swarm.run(f"stack deploy -c {swarm.file} s", more=words)
    spec = swarm.api.snapshot.releases.rehearsals_of("s")[0].rehearsal.spec
    assert spec.check_command == ["wget", "http://web/?a=1&b=2"]


@pytest.mark.parametrize(
    ("text", "words"),
    [
        (COMPOSE + 'x-release: {checks: {web: "smoke\\n--all"}}', []),
        (COMPOSE.replace("'web:1'", "'web:1', x-clone: {restore: \"load\\n--all\"}"), []),
        (COMPOSE, ["--rehearse", "--rehearse-check", "web=smoke\n--all"]),
    ],
    ids=["check", "restore", "flag"],
)
def test_a_command_on_several_lines_is_refused(swarm: Swarm, text: str, words: list[str]) -> None:
    swarm.file.write_text(text)
    assert "has several lines" in swarm.run(f"stack deploy -q -c {swarm.file} s", 2, more=words)
    assert not list(swarm.api.snapshot.services)
    assert ("Refused: " in swarm.run(f"stack diff -c {swarm.file} s")) == (not words)


def test_the_managers_refuse_a_command_on_several_lines_themselves(swarm: Swarm) -> None:
    request = DeployStackRequest(name="s", joined_commands=["x-release.checks.web"])
    with pytest.raises(InvalidArgument, match=r"x-release.checks.web: the command has several lines"):
        swarm.served.session.control().call(lambda stub: stub.DeployStack, request)


@pytest.mark.slow
def test_a_deployment_that_stops_waiting_for_its_rehearsal_counts_as_failed(swarm: Swarm) -> None:
    """No keeper of clones runs here, so no rehearsal ends."""
    for text in (COMPOSE, SECOND):
        swarm.deploy(text)
    swarm.deploy(COMPOSE, "--rehearse --wait-timeout 1s", 7)
    assert "stays on release 2" in swarm.run("stack rollback s")
    swarm.deploy(COMPOSE, "--rehearse --detach")
    assert "to release 1" in swarm.run("stack rollback -q s")
    assert requests(swarm)[2:-1] == [
        "deploy|superseded|",
        "deploy|failed|",
        "rollback|unchanged|2",
        "deploy|rehearsing|",
    ]


def test_the_history_names_a_one_way_release_and_a_rollback_needs_consent(swarm: Swarm) -> None:
    for text in (COMPOSE, SECOND):
        swarm.deploy(text)
    release = copy_of(swarm.api.snapshot.releases.of_stack("s")[-1])
    release.one_way = True
    swarm.served.commit([Update(release)])
    assert swarm.history()[0] == "2|current|one-way: worker, config site"
    assert "--yes" in swarm.run("stack rollback s", 10) and "--to 1" in swarm.run("service rollback s_worker", 10)
    assert "Warning: release 2 was approved as one-way" in swarm.run("stack rollback --dry-run s")
    assert "to release 1" in swarm.run("stack rollback -q --yes s")
