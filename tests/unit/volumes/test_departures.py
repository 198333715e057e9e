"""Which volumes a drain moves, why the others stay, and what `node drain` makes of that."""

from contextlib import closing
from pathlib import Path
from unittest.mock import Mock

import pytest
from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.basics.names import FRESH_LABEL, INCOMPLETE
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import Stack

from agent.volumes.replication.reporting import mark_left_behind_and_sort_volumes
from orchestrator.api.volumes.moves import move_volume
from orchestrator.cli import main
from orchestrator.cli.commands.service.move import wait_for_services
from orchestrator.cli.progress import wait
from orchestrator.client.session import Session
from orchestrator.client.target import Target
from orchestrator.core.controllers.volumes.primaries import decide_primary
from orchestrator.core.store import Create, Snapshot
from orchestrator.core.volumes.departures import drain_outcomes
from orchestrator.core.volumes.moves import finish_namesake_move
from orchestrator.core.volumes.primary_nodes import is_primary_lost, services_that_may_use
from tests.support.managers.api import ServedApi
from tests.support.snapshots.volumes import drain, holder, node, service, task, volume, world

SNAPSHOT = "data.before-2027-01-01T000000"


def verdicts(snapshot: Snapshot) -> dict[str, tuple[str, bool]]:
    found = drain_outcomes(snapshot, snapshot.nodes["n1"])
    return {each.name: (control.StayCause.Name(each.cause).split("_", 2)[2], each.is_left_behind) for each in found}


def test_some_volumes_are_meant_to_stay() -> None:
    everywhere, clone = service("agent", "state"), Stack(id="s", spec={"name": "preview"}, copy={"source": "shop"})
    getattr(everywhere.spec.mode, "global").SetInParent()
    source = holder(SNAPSHOT, "preview_data", "state", "data", "idle")
    source.description.used_volumes.add(name="own", by_hand=True)
    source.description.used_volumes.add(name="mounted", in_container=True)
    source.description.volumes.add(name="data", volume_id="v", generation=1)
    moved = volume("n2")
    moved.home.generation = 2
    snapshot = world(source, node(2), everywhere, clone, moved)
    assert verdicts(snapshot) == {
        SNAPSHOT: ("SNAPSHOT", False),
        "preview_data": ("CLONE", False),
        "state": ("GLOBAL", False),
        "data": ("SUPERSEDED", False),
        "own": ("STANDALONE", False),
        "mounted": ("STANDALONE", False),
        "idle": ("UNSPECIFIED", False),
    }
    assert drain(snapshot) == {"data": "", "idle": "n2"}


def test_caches_and_volumes_without_files_or_with_options_are_no_data() -> None:
    cached, shared = service("web", "cache"), types.Volume(id="v", spec={"name": "nfs", "options": {"type": "nfs"}})
    cached.spec.task.container.mounts[0].volume.spec.labels[FRESH_LABEL] = "true"
    source = holder("cache", "nfs")
    source.description.used_volumes.add(name="blank", empty=True)
    assert not verdicts(world(source, cached, shared, task(1, "n1", "web")))


def test_the_volumes_of_a_task_stay_together() -> None:
    db, source = service(), holder("data")
    db.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="log", target="/log")
    source.description.used_volumes.add(name="log", in_container=True)
    snapshot = world(source, node(2), db, task(1, "n1"))
    assert verdicts(snapshot) == {"data": ("LINKED", True), "log": ("IN_CONTAINER", True)} and not drain(snapshot)


def test_a_volume_that_is_named_after_its_node_stays() -> None:
    snapshot = world(holder("data-w1"), node(2), service(volume="data-{{.Node.Hostname}}"), task(1, "n1"))
    assert verdicts(snapshot) == {"data-w1": ("PLACEHOLDER", True)}


def test_a_node_cannot_claim_a_volume_by_being_drained() -> None:
    liar, owner = holder("data"), holder("data", number=2)
    liar.given.SetInParent()
    assert not drain(world(liar, owner, node(3), service(), task(1, "n2")))


def test_a_report_that_was_cut_may_hide_data_until_it_ends_with_leftovers() -> None:
    for names, hides in ((["idle"], True), (["idle", SNAPSHOT], False)):
        source = holder(*names)
        source.description.problems.add(kind=INCOMPLETE)
        assert ("" in verdicts(world(source, node(2)))) == hides


def test_a_volume_is_not_lost_because_its_report_was_cut_off() -> None:
    source, data = holder(), volume()
    data.home.filled = True
    assert is_primary_lost(world(source, data), data)
    source.description.problems.add(kind=INCOMPLETE)
    assert not is_primary_lost(world(source, data), data)


def test_a_report_begins_with_moving_volumes_and_ends_with_leftovers() -> None:
    moving, left = volume(), types.Contents(name="left", successor={"term": {"series": 1, "number": 2}})
    moving.home.next_node_id = "n2"
    report = holder("left", SNAPSHOT, "idle", "data").description
    report.contents.append(left)
    mark_left_behind_and_sort_volumes(report, [moving])
    assert [each.name for each in report.used_volumes] == ["data", "idle", "left", SNAPSHOT]


@pytest.mark.parametrize(("labels", "taken"), [({"owner": "ann"}, True), ({"swarm.owner": "ann"}, False)])
def test_a_moving_volume_takes_the_valid_labels_that_its_node_reports(labels: dict[str, str], taken: bool) -> None:
    source, data = holder(), volume()
    source.description.volumes.add(name="data", generation=1, labels=labels)
    data.home.next_node_id = "n2"
    decide_primary(world(source, node(2)), data, 2000, 0)
    assert dict(data.spec.labels) == (labels if taken else {})


@pytest.mark.parametrize(
    ("objects", "sentence"),
    [
        ([node(1), node(2)], 'no node has a volume "data"'),
        ([holder("data"), node(2, down=True)], 'node "w2" is not ready'),
        ([holder("data"), node(2), holder("data", number=3)], "on w1.* are different ones"),
        ([holder("data", in_container=True), node(2)], "a standalone container mounts it"),
        ([node(1, down=True), node(2), volume()], "is on w1, which is down"),
    ],
)
def test_volume_move_says_why_it_refuses(objects: list[types.Node], sentence: str) -> None:
    with pytest.raises((FailedPrecondition, NotFound), match=sentence):
        move_volume(world(*objects), control.MoveVolumeRequest(name="data", node="w2"), 2000.0, ids=lambda: "new")


@pytest.mark.parametrize(("names", "code"), [((SNAPSHOT,), 0), ((SNAPSHOT, "home"), 10)])
def test_a_drain_names_what_stays_and_fails_if_that_is_data(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], names: tuple[str, ...], code: int
) -> None:
    source = holder(*names)
    with ServedApi(tmp_path / "control.sock") as served:
        served.commit([Create(source), Create(holder("home", number=2, by_hand=True))])
        others = [each.id for each in served.api.snapshot.nodes if each.id not in ("n1", "n2")]
        for each in others:
            assert main.run(["--host", served.host, "node", "update", "--availability", "pause", each]) == 0
        assert main.run(["--host", served.host, "node", "drain", "w1"]) == code
    said = capsys.readouterr().err
    assert all(f"Stays on w1: {name} (" in said for name in names)


def test_a_dry_run_names_the_idle_volumes_that_would_move_or_stay(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with ServedApi(tmp_path / "control.sock") as served:
        served.commit([Create(holder("ann", "home")), Create(holder("home", number=2, by_hand=True))])
        assert main.run(["--host", served.host, "node", "update", "--availability", "pause", "m1"]) == 0
        before = served.api.snapshot.index
        assert main.run(["--host", served.host, "node", "drain", "--dry-run", "w1"]) == 0
        assert served.api.snapshot.index == before
    said = capsys.readouterr().err
    assert "Would move from w1: ann\n" in said and "Would stay on w1: home (each node that could take it" in said


def test_a_service_that_began_during_a_move_is_not_said_to_have_had_no_downtime(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    first = task(1, "n2")
    first.status.running_since.FromSeconds(60)
    monkeypatch.setattr(wait, "wait", Mock())
    with ServedApi(tmp_path / "control.sock") as served:
        served.commit([Create(holder("data", number=2)), Create(service()), Create(first)])
        with closing(Session(Target(host=served.host).find())) as client:
            wait_for_services(client.control(), ["db"], None, quiet=True)
    assert not capsys.readouterr().out


def test_a_report_that_was_cut_does_not_make_a_volume_count_as_never_filled() -> None:
    source, data = holder(), volume()
    source.description.problems.add(kind=INCOMPLETE)
    data.home.filled = True
    decide_primary(world(source, data), data, 2000, 0)
    assert data.home.filled


def test_a_namesake_keeps_its_object_while_the_report_of_its_new_node_is_cut() -> None:
    target, arrived = holder(number=2), types.Volume(id="namesake-v", spec={"name": "data"})
    arrived.home.node_id, arrived.home.generation = "n2", 2
    arrived.namesake.CopyFrom(types.Namesake(source_node_id="n1", services=["db"], slot=1))
    assert finish_namesake_move(world(node(1), target, service(), arrived), arrived)
    target.description.problems.add(kind=INCOMPLETE)
    assert not finish_namesake_move(world(node(1), target, service(), arrived), arrived)


def test_the_labels_that_a_node_reports_cannot_make_a_cache_of_a_volume_with_backups() -> None:
    source, data = holder(), volume()
    source.description.volumes.add(name="data", generation=1, labels={FRESH_LABEL: "true"})
    data.spec.ClearField("copies")
    data.spec.backups.target, data.spec.backups.secret, data.home.next_node_id = "/backups", "restic", "n2"
    decide_primary(world(source, node(2)), data, 2000, 0)
    assert not data.spec.labels


def test_only_the_services_that_may_mount_a_volume_are_examined_for_it() -> None:
    removed = service("old", "data")
    removed.removing = True
    snapshot = world(service(), service("web", "other"), service("each", "data-{{.Task.Slot}}"), removed)
    assert [each.id for each in services_that_may_use(snapshot, "data")] == ["db", "each"]


def test_a_drain_fails_if_it_leaves_a_task_running(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    spec = types.ServiceSpec(name="web", mode={"replicated": {"replicas": 1}}, task={"container": {"image": "web"}})
    own = {"service_id": "web", "service_name": "web", "revision_id": "r1", "slot": 1}
    running = types.TaskStatus(state=types.TASK_STATE_RUNNING)
    waiting = types.TaskStatus(state=types.TASK_STATE_PENDING, message="no suitable node")
    with ServedApi(tmp_path / "control.sock") as served:
        service = types.Service(id="web", spec=spec, revision_id="r1")
        revision = types.ServiceRevision(id="r1", service_id="web", number=1, spec=spec)
        old = types.Task(id="t1", node_id="n1", desired_state=types.TASK_STATE_RUNNING, status=running, **own)
        served.commit([Create(holder()), Create(service), Create(revision), Create(old)])
        served.commit([Create(types.Task(id="t2", desired_state=types.TASK_STATE_READY, status=waiting, **own))])
        assert main.run(["--host", served.host, "node", "drain", "--detach", "w1"]) == 10
    said = " ".join(capsys.readouterr().err.split())
    assert "Keeps running on w1: web.1, because its successor cannot start (no suitable node)" in said
    assert "still runs web.1" in said and "swarmctl service stop web" in said
