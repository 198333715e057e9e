"""`node replace` and `node reboot` against the real API."""

from __future__ import annotations

from contextlib import nullcontext
from unittest.mock import Mock

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.cli import main
from orchestrator.cli.commands.maintenance import reboot, replace
from orchestrator.servers.maintenance import replacement, waiting
from orchestrator.servers.upgrade import host, rollout
from orchestrator.store import Create, Update, copy_of
from tests.unit.orchestrator.api.support import ServedApi
from tests.unit.orchestrator.api.test_findings import worker
from tests.unit.orchestrator.cli.commands.system.test_status import Run, managers, run, uploads

__all__ = ["managers", "run", "uploads"]


@pytest.fixture(autouse=True)
def spare(managers: ServedApi, uploads: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "POLL_INTERVAL", 0.05)
    monkeypatch.setattr(replace, "SETTLE_TIME", 0.0)
    node = worker("w2", 3)
    node.spec.desired_role = types.NODE_ROLE_WORKER
    managers.commit([Create(node)])


def test_a_dead_node_goes_only_after_its_losses_were_accepted(managers: ServedApi, run: Run) -> None:
    dead = copy_of(managers.api.snapshot.nodes["id-w1"])
    dead.status.state = types.NODE_STATE_DOWN
    managers.commit([Update(dead)])
    for flags, expected in ((["--dry-run", "--yes"], 0), ([], 10)):
        code, out = run("node", "replace", "w1", "w2", *flags)
        assert code == expected and "continues without its volume uploads" in out
    assert not managers.api.snapshot.nodes["id-w2"].spec.labels
    run("service", "stop", "--detach", "web")  # no agent would start its task
    for _ in range(2):
        code, out = run("node", "replace", "w1", "w2", "--yes")
        assert code == 0 and out.endswith("w2 has replaced w1.\n")
    nodes = managers.api.snapshot.nodes
    assert "id-w1" not in nodes and nodes["id-w2"].spec.labels["zone"] == "a"


def test_a_live_node_is_not_drained_if_a_service_could_not_move(managers: ServedApi, run: Run) -> None:
    for _ in range(2):  # one step each; w1 is too old to send volumes
        assert run("node", "replace", "w1", "w2", "--yes", "--wait-timeout", "0s")[0] == 7
    assert managers.api.snapshot.nodes["id-w1"].spec.availability != types.AVAILABILITY_DRAIN


def test_bad_input_changes_nothing(managers: ServedApi, run: Run) -> None:
    before = list(managers.api.snapshot.nodes)
    for line, code in (
        ("replace w9 w2", 3),
        ("replace w1 w1", 2),
        ("replace w1 w2 --wait-timeout soon", 2),
        ("replace w1 127.0.0.1,role=manager", 2),
        ("reboot", 2),
        ("reboot --all w1", 2),
        ("reboot w9", 3),
    ):
        assert run("node", *line.split(), "--yes") == (code, ""), line
    assert list(managers.api.snapshot.nodes) == before


def test_the_data_of_an_unfit_node_is_not_given_up(managers: ServedApi, run: Run) -> None:
    unfit = copy_of(managers.api.snapshot.nodes["id-w1"])
    unfit.status.state, unfit.status.cause = types.NODE_STATE_DOWN, types.NODE_CAUSE_UNFIT
    managers.commit([Update(unfit)])
    before = list(managers.api.snapshot.nodes)
    assert run("node", "replace", "w1", "w2", "--yes", "--wait-timeout", "2s") == (10, "")
    assert list(managers.api.snapshot.nodes) == before


def test_a_service_that_is_broken_anyway_delays_no_repetition(managers: ServedApi, run: Run) -> None:
    assert run("service", "scale", "--detach", "web=2")[0] == 0  # no agent starts the second task
    new = copy_of(managers.api.snapshot.nodes["id-w2"])
    new.spec.labels[replacement.OLD_NAME] = "w0"
    managers.commit([Update(new)])
    assert run("node", "replace", "w0", "w2", "--wait-timeout", "0s") == (0, "w2 has replaced w0.\n")


@pytest.mark.parametrize(("ssh", "error"), [("w1", ""), ("w2", "is the node w2;"), ("w9", "not a node of this swarm")])
def test_a_reboot_says_which_node_a_destination_is(
    managers: ServedApi, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], ssh: str, error: str
) -> None:
    reached: list[str] = []
    monkeypatch.setattr(rollout, "connected", lambda _: nullcontext({}))
    monkeypatch.setattr(host, "look", lambda server: Mock(node_id=f"id-{server.name}"))
    monkeypatch.setattr(reboot, "_run", lambda _context, _swarm, found, *_: reached.extend(found.servers))
    code = main.run(["--host", managers.host, "node", "reboot", "w1", "--ssh", ssh])
    assert (code, reached) == ((10, []) if error else (0, ["id-w1"]))
    assert error in " ".join(capsys.readouterr().err.split())
