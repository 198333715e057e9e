"""`service move` and `volume promote`: what is written, and what is refused with which sentence."""

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import FailedPrecondition, InUse
from swarm.basics.names import FRESH_LABEL
from swarm.v1 import control_pb2 as control
from swarm.v1 import types_pb2 as types

from orchestrator.api.volumes import moves, promotion
from orchestrator.api.volumes.checks import check_dispensable
from orchestrator.core.controllers.volumes.primaries import decide_primary
from orchestrator.core.objects import volumes as declarations
from orchestrator.core.store import Change, Create, Snapshot, Update, copy_of
from orchestrator.core.volumes.admission import why_node_lacks_task_data
from orchestrator.core.volumes.copies import choose_copy_nodes
from orchestrator.core.volumes.slots import SlotNode, find_slot_node
from orchestrator.core.volumes.waits import why_cannot_start_on_primary
from orchestrator.features.findings.storage.remedies import volume_recovery_commands
from orchestrator.features.findings.storage.volumes import volume_findings
from orchestrator.features.findings.storage.waits import advice_for_data_wait
from tests.support.snapshots.volumes import apart, drain, node, service, task, volume, world


def move(snapshot: Snapshot, what: str = "db", where: str = "w2") -> tuple[list[Change], control.MoveServiceResponse]:
    return moves.move(snapshot, control.MoveServiceRequest(reference=what, node=where), 2000.0, ids=lambda: "new")


def promote(snapshot: Snapshot, where: str = "", *, empty: bool = False) -> str:
    request = control.PromoteVolumeRequest(reference="data", node=where, empty=empty)
    (change,) = promotion.promote(snapshot, request, 2000.0, ids=lambda: "new")
    assert isinstance(change, Update) and isinstance(change.object, types.Volume)
    return change.object.home.promoted_node_id


def test_a_move_takes_the_declared_volume_along() -> None:
    changes, answer = move(world(node(1), node(2), service(), task(1, "n1"), volume()))
    (change,) = changes
    assert isinstance(change, Update) and isinstance(change.object, types.Volume)
    assert (change.object.home.node_id, change.object.home.next_node_id) == ("n1", "n2")
    assert [each.spec.name for each in answer.volumes] == ["data"] and not answer.tasks


def test_a_move_gives_a_volume_without_a_declaration_a_primary_first() -> None:
    (change,), _ = move(world(node(1), node(2), service(), task(1, "n1")), "db.1")
    assert isinstance(change, Create) and isinstance(change.object, types.Volume)
    primary = change.object.home
    assert (change.object.spec.name, primary.node_id, primary.next_node_id, primary.generation) == (
        "data",
        "n1",
        "n2",
        1,
    )


def test_tasks_without_volumes_move_at_once() -> None:
    changes, answer = move(
        world(node(1), node(2), service("web", ""), task(1, "n1", "web"), task(2, "n2", "web")), "web"
    )
    assert [each.id for each in answer.tasks] == ["web-t1"]
    (change,) = changes
    assert isinstance(change, Create) and isinstance(change.object, types.Task) and change.object.node_id == "n2"


def test_a_move_to_where_it_is_changes_nothing() -> None:
    assert move(world(node(1), node(2), service(), task(1, "n1"), volume()), where="w1")[0] == []


@pytest.mark.parametrize(
    ("objects", "sentence"),
    [
        ([node(1), node(2, down=True), task(1, "n1")], 'node "w2" is not ready'),
        ([node(1, down=True), node(2, copy_at=1000), task(1, "n1"), volume()], "swarmctl volume promote data"),
        ([node(1), node(2), node(3), task(1, "n1"), task(2, "n3")], "on w1 and w3 are different ones"),
        ([node(1), node(2)], 'no task of service "db" has used its volume data yet'),
    ],
)
def test_moves_that_would_lose_data_are_refused(objects: list[types.Node], sentence: str) -> None:
    with pytest.raises(FailedPrecondition) as caught:
        move(world(service(), *objects))
    assert sentence in str(caught.value)


def test_the_newest_copy_that_can_be_reached_is_promoted() -> None:
    nodes = node(1, down=True), node(2, copy_at=1000), node(3, copy_at=1060), node(4, copy_at=1120, down=True), node(5)
    snapshot = world(*nodes, service(), volume())
    assert promote(snapshot) == "n3"
    assert promote(snapshot, "w2") == "n2"
    assert promote(snapshot, "w5", empty=True) == "n5"
    for where, empty in (("w5", False), ("w2", True)):
        with pytest.raises(FailedPrecondition, match='copies of volume "data" are on: w4, w3, w2'):
            promote(snapshot, where, empty=empty)


def test_a_volume_whose_node_is_up_is_not_promoted() -> None:
    with pytest.raises(FailedPrecondition, match="which is up; to move it with all its data"):
        promote(world(node(1), node(2, copy_at=1000), service(), volume()))


def test_a_volume_in_use_can_get_copies_but_no_options() -> None:
    snapshot = world(node(1), node(2), service(), task(1, "n1"))
    spec = types.VolumeSpec(name="data")
    with pytest.raises(InUse):
        declarations.check_new(snapshot, types.VolumeSpec(name="data", options={"type": "tmpfs", "device": "tmpfs"}))
    spec.copies.count = 1
    declarations.check_new(snapshot, spec)
    with pytest.raises(FailedPrecondition, match="different ones"):
        declarations.check_new(world(node(1), node(2), service(), task(1, "n1"), task(2, "n2")), spec)


def test_a_drain_sends_all_volumes_of_a_service_to_one_node() -> None:
    db = service()
    db.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="wal", target="/wal")
    assert drain(world(node(1), node(2), db, task(1, "n1"))) == {"data": "n2", "wal": "n2"}
    copied = world(node(1), node(2), node(3, copy_at=1900), db, task(1, "n1"), volume())
    assert drain(copied) == {"data": "n3", "wal": "n3"}


def test_a_drain_leaves_volumes_that_cannot_move() -> None:
    assert not drain(world(node(1), node(2, down=True), service(), task(1, "n1")))
    assert not drain(world(node(1, down=True), node(2), service(), task(1, "n1")))
    assert not drain(world(node(1), node(2), service(), task(1, "n1"), task(2, "n2")))


def test_a_drain_sends_no_volume_to_a_node_with_the_maximum_of_replicas() -> None:
    db = service(volume="data-{{.Task.Slot}}")
    db.spec.mode.replicated.replicas, db.spec.task.placement.max_replicas_per_node = 2, 1
    spread = (node(1), node(2), db, task(1, "n1"), task(2, "n2"))
    assert not drain(world(*spread))
    assert drain(world(*spread, node(3))) == {"data-1": "n3"}
    assert drain(world(*spread, node(3), service("web", ""), task(1, "n3", "web"))) == {"data-1": "n3"}

    db.spec.mode.replicated.replicas, db.spec.task.placement.max_replicas_per_node = 3, 2
    assert drain(world(*spread, task(3, "n1"), node(3))) == {"data-1": "n3", "data-3": "n2"}


def test_a_missing_volume_does_not_move() -> None:
    primary = node(1)
    primary.description.missing_volumes.append("data")
    snapshot = world(primary, node(2), service(), task(1, "n1"))
    assert not drain(snapshot)
    with pytest.raises(FailedPrecondition, match="is missing on w1"):
        move(snapshot, where="w2")


def test_a_move_ends_with_the_drain_or_with_a_move_back() -> None:
    leaving = volume()
    leaving.home.next_node_id = "n2"
    snapshot = world(node(1), node(2), service(), task(1, "n1"), leaving)
    assert not snapshot.with_changes(move(snapshot, where="w1")[0]).volumes["v"].home.next_node_id
    for for_drain in (True, False):
        decided = copy_of(leaving)
        decided.home.for_drain = for_drain
        decide_primary(snapshot, decided, 2000, 0)
        assert decided.home.next_node_id == ("" if for_drain else "n2")


def test_a_copy_goes_to_a_node_that_can_run_the_tasks_as_soon_as_there_is_one() -> None:
    db, data = service(), volume()
    db.spec.task.placement.constraints.append("node.id!=n2")
    del data.copies[1:]
    assert choose_copy_nodes(world(node(1), node(2, copy_at=1900), db, data), data, 2000).nodes == ["n2"]
    assert choose_copy_nodes(world(node(1), node(2, copy_at=1900), node(3), db, data), data, 2000).nodes == ["n2", "n3"]


@pytest.mark.parametrize(("source", "names"), [("data", ("data", "data")), ("d{{.Task.Slot}}", ("d2", "d1"))])
def test_new_slots_find_the_volumes_that_a_removed_service_left(source: str, names: tuple[str, str]) -> None:
    nodes, db = [node(1), node(2, down=True)], service(volume=source)
    for at, (each, name) in enumerate(zip(nodes, names, strict=True)):
        each.description.used_volumes.add(name=name, used_at=timestamp(at))
    primaries = [find_slot_node(world(*nodes, db), task(slot, ""), db.spec.task) for slot in (1, 2, 3)]
    assert [primary and primary.node_id for primary in primaries] == ["n2", "n1", None]


def test_a_new_service_finds_the_volume_of_one_that_is_still_being_removed() -> None:
    holder, old, db = node(1), service("old"), service()
    holder.description.used_volumes.add(name="data")
    old.removing = True
    assert find_slot_node(world(holder, old, task(1, "n1", "old"), db), task(1, ""), db.spec.task) == SlotNode(
        "n1", "data"
    )


def test_a_task_does_not_follow_a_copy_without_its_other_volume() -> None:
    db, lost, data = service(), node(1, down=True), volume("n2")
    db.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="wal", target="/wal")
    lost.description.used_volumes.add(name="wal")
    for history in ([task(1, "n1")], []):  # a service that was created again has none
        refusal = why_node_lacks_task_data(world(lost, node(2), db, *history, data), task(1, ""), db.spec.task, node(2))
        assert "its volume wal is on w1, but its other data is on w2" in refusal.message
        assert refusal.cause == types.TASK_CAUSE_AWAITS_DATA


@pytest.mark.parametrize("ahead", ["n2", "n3", ""])
def test_a_volume_that_is_too_busy_for_a_frozen_copy_can_move(ahead: str) -> None:
    primary, data = node(1), volume()
    primary.description.volumes.add(name="data", generation=1, sent_ahead_to=ahead, compared_with="n2")
    data.home.next_node_id = "n2"
    decide_primary(world(primary, node(2), service()), data, 2000, 0)
    assert data.home.HasField("leaving_since") == (ahead == "n2")


@pytest.mark.parametrize("by_hand", [True, False])
def test_what_a_service_left_outranks_empty_and_handmade_volumes(by_hand: bool) -> None:
    left, later, db = node(1), node(2), service()
    left.description.used_volumes.add(name="data", used_at=timestamp(1))
    later.description.used_volumes.add(name="data", used_at=timestamp(2), by_hand=by_hand, empty=not by_hand)
    primary = find_slot_node(world(left, later, db), task(1, ""), db.spec.task)
    assert primary and primary.node_id == "n1"


def test_the_remedy_is_the_same_whether_or_not_the_volume_has_a_primary() -> None:
    snapshot = world(node(1, down=True), node(2), service(), task(1, "n1"))
    for attempt in (move, promote):
        with pytest.raises(FailedPrecondition, match=r"restore --restart --node NODE data .* promote --empty data$"):
            attempt(snapshot)
        with pytest.raises(FailedPrecondition, match=r"restore --restart --node NODE data .* promote --empty"):
            attempt(snapshot.with_changes([Create(volume())]))


def test_no_way_out_leads_to_a_node_that_constraints_forbid() -> None:
    pinned, allow = service(), "swarmctl service update --detach --constraint-rm 'node.id != n3' db"
    pinned.spec.task.placement.constraints.append("node.id != n3")
    lost = node(1, down=True), node(3, copy_at=1060), pinned, volume()
    assert promote(world(*lost, node(2, copy_at=1000))) == "n2"
    assert f"To accept that: {allow} && swarmctl volume promote data" in volume_recovery_commands(
        world(*lost), volume()
    )
    with pytest.raises(FailedPrecondition, match=allow):
        promote(world(*lost))
    with pytest.raises(FailedPrecondition, match=allow):
        move(world(node(1), *lost[1:]), where="w3")
    (note,) = volume_findings(world(node(1), *lost[1:]), 1070)
    assert allow in note.advice


def test_a_missing_copy_is_reported_although_copies_are_rare() -> None:
    rare = volume()
    rare.spec.copies.every.seconds = 3600
    snapshot = world(node(1), node(2), service(), rare)
    severities = [[each.severity for each in volume_findings(snapshot, now)] for now in (5, 60, 700)]
    assert severities == [[], ["note"], ["warning"]]


def test_the_volumes_of_a_service_are_promoted_together_or_not_at_all() -> None:
    db, primary, other, log = service(), node(1, down=True), node(2, copy_at=1000), volume()
    db.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="log", target="/log")
    primary.description.used_volumes.add(name="log")
    with pytest.raises(FailedPrecondition, match='also need "log", which has no copy'):
        promote(world(primary, other, db, volume()))
    log.id = log.spec.name = "log"
    other.description.volumes.add(name="log", generation=1, contents_at=timestamp(1000))
    changes = promotion.promote(
        world(primary, other, db, volume(), log),
        control.PromoteVolumeRequest(reference="data"),
        2000.0,
        ids=lambda: "new",
    )
    assert [(each.object.id, each.object.home.promoted_node_id) for each in changes] == [("v", "n2"), ("log", "n2")]
    primary.status.state = types.NODE_STATE_READY
    (note,) = volume_findings(world(primary, other, db, volume()), 1010)
    assert note.advice == "swarmctl volume create --copies 1 log"


@pytest.mark.parametrize("log", ["restored", "a cache"])
def test_a_volume_without_a_copy_prevents_no_promotion_if_it_is(log: str) -> None:
    db, primary, other = service(), node(1, down=True), node(2, copy_at=1000)
    mount = db.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="log", target="/log")
    primary.description.used_volumes.add(name="log")
    if log == "restored":
        other.description.used_volumes.add(name="log")
    else:
        mount.volume.spec.labels[FRESH_LABEL] = "true"
    assert promote(world(primary, other, db, volume())) == "n2"


def test_a_promotion_takes_the_set_along_if_no_volume_has_a_lease() -> None:
    rows, files, other = volume(), volume(), node(2, copy_at=1000)
    files.id = files.spec.name = rows.copy_set = files.copy_set = "files"
    other.description.volumes.add(name="files", generation=1, contents_at=timestamp(1000))
    snapshot = world(node(1, down=True), other, rows, files)
    changes = promotion.promote(snapshot, control.PromoteVolumeRequest(reference="data"), 2000.0, ids=str)
    assert [(each.object.id, each.object.home.promoted_node_id) for each in changes] == [("v", "n2"), ("files", "n2")]


def test_no_advice_continues_from_an_empty_volume() -> None:
    other = node(2)
    other.description.used_volumes.add(name="data", empty=True)
    assert "continues from" not in volume_recovery_commands(
        world(node(1, down=True), other, service(), volume()), volume()
    )


def test_a_primary_that_no_longer_has_the_contents_is_lost() -> None:
    primary, data, copy = node(1), volume(), node(2, copy_at=1900)
    decide_primary(world(primary, copy, data), data, 2000.0, 0.0)
    assert not data.home.filled  # no task has made the volume yet
    primary.description.volumes.add(name="data", generation=1)
    decide_primary(world(primary, copy, data), data, 2000.0, 0.0)
    assert data.home.filled

    data.spec.copies.failover.seconds = 30
    snapshot = world(node(1), copy, service(), data)
    decide_primary(snapshot, data, 9000.0, 0.0)
    assert (data.home.node_id, data.home.filled) == ("n1", True)
    (found,) = volume_findings(snapshot, 2000.0)
    assert found.severity == "critical" and found.problem.startswith("is missing on w1; its copy on w2")
    assert "volume promote data" in advice_for(snapshot, [data])
    assert (promote(snapshot), promote(snapshot, "w1", empty=True)) == ("n2", "n1")
    with pytest.raises(InUse, match="stop these tasks first"):
        promote(world(node(1), copy, service(), task(1, "n1"), data))
    data.home.promoted_node_id = "n2"
    decide_primary(snapshot, data, 9000.0, 0.0)
    assert (data.home.node_id, data.home.generation, data.home.filled) == ("n2", 2, False)


@pytest.mark.parametrize(("grace", "is_given_up"), [(0, True), (120, False)])
def test_a_move_waits_for_the_stop_grace_period(grace: int, is_given_up: bool) -> None:
    primary, db, data = node(1), service(), volume()
    primary.description.volumes.add(name="data", generation=1, problem="the volume data is used on this node")
    db.spec.task.container.stop_grace_period.seconds = grace
    data.home.next_node_id, data.home.leaving_since.seconds = "n2", 1955
    decide_primary(world(primary, node(2), db), data, 2000, 45)
    assert (not data.home.next_node_id) == is_given_up


def test_the_volume_of_a_slot_can_be_removed_only_if_the_service_has_given_up_the_slot() -> None:
    db, holder, gone = service(volume="data-{{.Task.Slot}}"), node(1), task(2, "n1")
    gone.desired_state = types.TASK_STATE_SHUTDOWN
    holder.description.used_volumes.extend(types.UsedVolume(name=f"data-{slot}") for slot in (1, 2))
    snapshot = world(holder, db, task(1, "n1"), gone)
    check_dispensable(snapshot, holder, "data-2")
    with pytest.raises(InUse, match='has the data of service "db"'):
        check_dispensable(snapshot, holder, "data-1")


def test_the_volume_of_a_new_primary_cannot_be_removed_before_its_first_task() -> None:
    old, new = node(1), node(2)
    for each in (old, new):
        each.description.used_volumes.add(name="data")
    with pytest.raises(InUse, match='has the data of service "db"'):
        check_dispensable(world(old, new, service(), task(1, "n1"), volume("n2")), new, "data")


def test_a_move_takes_the_volumes_of_linked_services_along() -> None:
    front = service("front")
    front.spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="static", target="/static")
    objects = node(1), node(2), service(), task(1, "n1"), front
    assert [each.spec.name for each in move(world(*objects))[1].volumes] == ["data"], "static does not exist yet"
    objects += (task(1, "n1", "front"),)
    assert [each.spec.name for each in move(world(*objects))[1].volumes] == ["data", "static"]
    front.spec.task.placement.constraints.append("node.id==n1")
    with pytest.raises(FailedPrecondition, match=r"--constraint-rm node\.id==n1 front"):
        move(world(*objects))


def advice_for(snapshot: Snapshot, volumes: list[types.Volume]) -> str:
    """Why a task cannot start on the primary node of these volumes, and what helps."""
    remedy = why_cannot_start_on_primary(snapshot, task(1, ""), volumes).remedy
    return f"{remedy.problem}; {advice_for_data_wait(snapshot, task(1, ''), service().spec.task, remedy)}"


def test_the_advice_brings_volumes_on_different_nodes_together() -> None:
    snapshot, volumes = apart(node(1), node(2))
    said = advice_for(snapshot, volumes)
    assert said.endswith("(data on w1, logs-1 on w2); to bring them together: swarmctl service move db.1 NODE")
    _, answer = move(snapshot, "db.1", "w2")
    assert [(each.spec.name, each.home.next_node_id) for each in answer.volumes] == [("data", "n2")]


def test_a_lost_volume_must_be_replaced_before_it_can_join_the_others() -> None:
    snapshot, volumes = apart(node(1, down=True), node(2, copy_at=1000.0))
    said = advice_for(snapshot, volumes)
    assert (
        "its volume data is on w1, which is down; bring the node back. Or continue elsewhere: you lose the writes"
        in said
    )
    assert "To accept that: swarmctl volume promote data" in said
    assert promote(snapshot) == "n2"


def test_an_outdated_volume_needs_a_choice_before_it_can_join_the_others() -> None:
    outdated, newer = node(1), node(3)
    for each, generation in ((outdated, 1), (newer, 2)):
        each.description.volumes.add(name="data", volume_id="v", generation=generation)
    snapshot, volumes = apart(outdated, node(2), newer)
    said = advice_for(snapshot, volumes)
    assert "; choose its contents: swarmctl volume promote --node w3 data" in said
