"""`node replace` and `node reboot` against the real API."""

from contextlib import nullcontext
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import types_pb2 as types
from swarm.v1.overview_pb2 import SlowTask

from orchestrator.cli import main
from orchestrator.cli.commands.maintenance import reboot, replace
from orchestrator.client import contexts
from orchestrator.client.target import Target
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.servers.maintenance import replacement, waiting
from orchestrator.servers.upgrade import host, rollout
from tests.support.cli.manager_and_worker import Run, managers, run, uploads
from tests.support.managers.api import ServedApi
from tests.support.managers.api_objects import GIB, worker

__all__ = ["managers", "run", "uploads"]


@pytest.fixture(autouse=True)
def spare(managers: ServedApi, uploads: None, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(waiting, "POLL_INTERVAL", 0.05)
    monkeypatch.setattr(replace, "SETTLE_TIME", 0.0)
    node = worker("w2", 3)
    node.spec.desired_role, node.description.address = types.NODE_ROLE_WORKER, "192.0.2.3"
    managers.commit([Create(node)])


def test_a_dead_node_goes_only_after_its_data_was_given_up(managers: ServedApi, run: Run) -> None:
    dead = copy_of(managers.api.snapshot.nodes["id-w1"])
    dead.status.state = types.NODE_STATE_DOWN
    managers.commit([Update(dead)])
    assert run("node", "replace", "w1", "w2", "--yes") == (10, ""), "only w1 has the volume uploads"
    assert run("volume", "promote", "--empty", "--force", "uploads")[0] == 0
    for flags, expected in ((["--dry-run", "--yes"], 0), ([], 10)):
        code, out = run("node", "replace", "w1", "w2", *flags)
        assert code == expected and "w1 is down. Make sure that it is off" in out
        assert "New: node id-w2 at 192.0.2.3" in out
    assert not managers.api.snapshot.nodes["id-w2"].spec.labels
    run("service", "stop", "--detach", "web")  # no agent would start its task
    for _ in range(2):
        code, out = run("node", "replace", "w1", "w2", "--yes")
        assert code == 0 and out.endswith("w2 has replaced w1.\n")
    nodes = managers.api.snapshot.nodes
    assert "id-w1" not in nodes and nodes["id-w2"].spec.labels["zone"] == "a"


def test_the_plan_demotes_no_manager_that_replaces_a_worker(run: Run) -> None:
    code, out = run("node", "replace", "w1", "m1", "--dry-run")
    assert code == 0 and out.startswith("host1 stays a manager, and gets the labels of w1,")


def test_a_live_node_is_not_drained_if_a_service_could_not_move(
    managers: ServedApi, capsys: pytest.CaptureFixture[str]
) -> None:
    snapshot = managers.api.snapshot
    service, revision = copy_of(snapshot.services["id-web"]), copy_of(snapshot.revisions["r-web"])
    for each in (service, revision):
        each.spec.task.reservations.memory_bytes = 2 * GIB
    large = copy_of(snapshot.nodes["id-w1"])
    large.spec.desired_role, large.description.resources.memory_bytes = types.NODE_ROLE_WORKER, 8 * GIB
    managers.commit([Update(service), Update(revision), Update(large)])
    for _ in range(2):  # one step each
        assert main.run(["--host", managers.host, "node", "replace", "w1", "w2", "--yes", "--wait-timeout", "0s"]) == 7
    assert "no other node can run web" in capsys.readouterr().err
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
    shared = ("--label-add", "swarm.database=false", "--no-resolve-image")
    assert (
        run("service", "update", "--detach", *shared, "--replicas", "2", "web")[0] == 0
    )  # no agent starts the second task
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
    monkeypatch.setattr(host, "read_host", lambda server: Mock(node_id=f"id-{server.name}"))
    monkeypatch.setattr(rollout, "require_node", lambda *_: None)
    monkeypatch.setattr(reboot, "_run", lambda _context, _swarm, found, *_: reached.extend(found.servers))
    code = main.run(["--host", managers.host, "node", "reboot", "w1", "--ssh", ssh])
    assert (code, reached) == ((10, []) if error else (0, ["id-w1"]))
    assert error in " ".join(capsys.readouterr().err.split())


def test_only_the_default_timeout_grows_with_the_grace_periods() -> None:
    slow = [SlowTask(grace_period={"seconds": 3600})]
    assert reboot.RebootFlags().timeout() == 15 * 60 and reboot.RebootFlags().timeout(slow) > 2 * 3600
    assert reboot.RebootFlags(wait_timeout="1m").timeout(slow) == 60


def test_a_given_host_must_prove_that_it_is_the_manager(
    managers: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(rollout, "connected", lambda _: nullcontext({}))
    monkeypatch.setattr(host, "read_host", lambda _: Mock(node_id="m1"))
    monkeypatch.setattr(rollout, "require_node", proof := Mock(side_effect=FailedPrecondition("it cannot prove that")))
    monkeypatch.setattr(reboot, "_run", rebooted := Mock())
    assert run("node", "reboot", "m1", "--ssh", "w1")[0] == 10 and not rebooted.called
    assert proof.call_args.args[1:] == ("m1", managers.api.snapshot.cluster.ca.certificate_pem)


@pytest.mark.parametrize("command", ["promote", "update --role manager"])
def test_a_promotion_refuses_a_name_that_two_nodes_have(
    managers: ServedApi, command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    dead, other = (copy_of(managers.api.snapshot.nodes[each]) for each in ("id-w1", "id-w2"))
    dead.status.state, other.spec.name, other.description.hostname = types.NODE_STATE_DOWN, "", "w1"
    managers.commit([Update(dead), Update(other)])
    words = ["--host", managers.host, "node", *command.split()]
    assert main.run([*words, "w1"]) == 2 and "ambiguous" in capsys.readouterr().err
    assert managers.api.snapshot.nodes["id-w2"].spec.desired_role == types.NODE_ROLE_WORKER
    assert main.run([*words, "id-w2"]) == 0
    assert "Promoting w1: node id-w2 at 192.0.2.3" in capsys.readouterr().err


def test_the_context_follows_the_roles(managers: ServedApi, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    found = Target(host=managers.host).find()
    monkeypatch.setattr(Target, "find", lambda _: found)
    contexts.write("shop", contexts.Context(host="ssh://a", nodes={"m1": "a", "id-w2": "b"}))
    for line, host_, nodes in (
        ("promote w2", "ssh://a,ssh://b", 2),
        ("demote w2", "ssh://a", 2),
        ("update --role manager w2", "ssh://a,ssh://b", 2),
        ("rm --force w2", "ssh://a", 1),
    ):
        assert main.run(["--context", "shop", "node", *line.split()]) == 0
        assert (contexts.read("shop").host, len(contexts.read("shop").nodes)) == (host_, nodes)
