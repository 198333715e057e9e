"""Drains, constraints and `volume move` take volumes along, whether or not anything uses them."""

import random
from collections import Counter
from contextlib import suppress

import pytest
from swarm.basics.errors import FailedPrecondition, NotFound
from swarm.rules import reports
from swarm.v1.types_pb2 import AVAILABILITY_ACTIVE, AVAILABILITY_DRAIN, AVAILABILITY_PAUSE

from orchestrator.core.controllers.volumes.evictions import MAX_IDLE_MOVES
from orchestrator.features.findings.storage.waits import status_message_with_advice
from tests.support.simulations.volumes.many import ManyVolumes


def moving(world: ManyVolumes) -> list[str]:
    return [each.spec.name for each in world.declared() if each.home.next_node_id]


def test_idle_volumes_leave_a_few_at_a_time_and_spread() -> None:
    world, names = ManyVolumes(nodes=4), [f"user-{number}" for number in range(MAX_IDLE_MOVES + 4)]
    world.leave("n1", *names)
    before = {name: world.files("n1", name) for name in names}
    world.drain("n1", 1)
    assert len(moving(world)) == MAX_IDLE_MOVES
    assert world.drain("n1", 60) == {}
    assert {name: world.files(world.home(name), name) for name in names} == before
    assert Counter(map(world.home, names)) == {"n2": 4, "n3": 4, "n4": 4}


@pytest.mark.slow
def test_a_drain_empties_a_node_with_more_volumes_than_it_can_report(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reports, "MAX_DESCRIPTION_BYTES", 4 << 10)
    monkeypatch.setattr(reports, "_ROUNDS", (512, 2 << 10, 4 << 10))
    world, names = ManyVolumes(), [f"jupyterhub-user-{number}" for number in range(80)]
    world.leave("n1", *names)
    before = {name: world.files("n1", name) for name in names}
    assert world.drain("n1", 0)[""] == "UNREPORTED"
    assert world.drain("n1", 150) == {}
    assert {name: world.files(world.home(name), name) for name in names} == before
    assert not [each for each in world.findings() if each.severity != "note"]
    assert all(world.places(world.start(f"user{at}", names[at])) for at in (0, 9, 79))


def test_a_move_continues_if_its_service_goes() -> None:
    world = ManyVolumes()
    user = world.start("user", "home", on="n1")
    world.drain("n1", 1)
    world.remove_service(user)
    assert world.drain("n1") == {}
    assert world.places(world.start("user", "home")) == {1: world.home("home")}


def test_a_task_that_arrives_during_a_drain_gets_its_volume_first_and_where_it_may_run() -> None:
    world = ManyVolumes()
    world.leave("n1", *(f"user-{number:02}" for number in range(3 * MAX_IDLE_MOVES)))
    files = world.files("n1", "user-23")
    world.drain("n1", 1)
    assert "user-23" not in moving(world)
    user = world.start("user", "user-23", on="n3")
    assert world.places(user) == {1: "n3"} and world.files("n3", "user-23") > files


def test_a_volume_follows_as_soon_as_a_node_can_take_it() -> None:
    world = ManyVolumes(nodes=2)
    db = world.start("db", "data", on="n1")
    world.set_availability("n2", AVAILABILITY_PAUSE)
    assert world.drain("n1") == {"data": "NO_TARGET"} and world.places(db) == {1: "n1"}
    world.set_availability("n2", AVAILABILITY_ACTIVE)
    world.run(60)
    assert world.places(db) == {1: "n2"}


def test_the_end_of_a_drain_ends_its_moves_and_restarts_nothing() -> None:
    world = ManyVolumes()
    db = world.start("db", "data", on="n1")
    (task,) = world.serving(db)
    world.cut("n2"), world.cut("n3")  # so nothing arrives
    world.drain("n1", 1)
    assert moving(world) == ["data"]
    world.set_availability("n1", AVAILABILITY_ACTIVE)
    world.run(1)
    assert not moving(world) and [each.id for each in world.serving(db)] == [task.id]


@pytest.mark.parametrize("is_used", [True, False])
def test_no_move_overwrites_an_unrelated_volume(is_used: bool) -> None:
    world = ManyVolumes()
    db = world.start("db", "data", on="n1")
    if not is_used:
        world.remove_service(db)
    world.leave("n2", "data")
    world.set_availability("n3", AVAILABILITY_PAUSE)
    other = world.files("n2", "data")
    with pytest.raises(FailedPrecondition, match="never overwrites"):
        world.move("data", "n2")
    assert world.drain("n1") == {"data": "NAME_TAKEN"}
    world.set_availability("n3", AVAILABILITY_ACTIVE)
    assert world.drain("n1") == {}
    assert world.files("n2", "data") == other and world.files("n3", "data") >= world.written["db", 1, "data"]


def test_one_of_several_replicas_with_one_volume_name_moves_alone() -> None:
    world = ManyVolumes(nodes=4)
    db = world.start("db", "data", replicas=3, per_node=1)
    for _ in range(3):  # each goes to the node that the one before has left
        before, (free,) = world.places(db), set(world.agents) - set(world.places(db).values())
        slot = min(
            before, key=lambda slot: next(each for each in world.serving(db) if each.slot == slot).meta.created_index
        )
        others = {task.id for task in world.serving(db) if task.slot != slot}
        assert world.drain(before[slot]) == {}
        assert world.places(db) == before | {slot: free} and others < {task.id for task in world.serving(db)}
        world.set_availability(before[slot], AVAILABILITY_ACTIVE)
    assert not world.declared()
    world.scale(db, 4)
    world.run(60)
    assert len(world.places(db)) == 4


def test_a_stopped_replica_finds_its_volume_where_a_drain_has_put_it() -> None:
    world = ManyVolumes()
    db = world.start("db", "data", replicas=2, per_node=1)
    before = world.places(db)
    world.set_stopped(db, True)
    world.run(30)
    assert world.drain(before[1]) == {} and not world.declared()
    world.set_stopped(db, False)
    world.run(30)
    assert world.places(db).keys() == {1, 2} and world.places(db)[2] == before[2]


def test_a_replica_stays_while_every_other_node_has_its_volume_name() -> None:
    world = ManyVolumes(nodes=2)
    db = world.start("db", "data", replicas=2, per_node=1)
    assert world.drain("n1").keys() == {"data"} and sorted(world.places(db).values()) == ["n1", "n2"]


def test_a_volume_follows_a_constraint_there_and_back() -> None:
    world = ManyVolumes()
    db = world.start("db", "data", "log", on="n1")
    world.constrain(db, "node.id==n2")
    said = set()
    for _ in range(900):
        world.run(0.1)
        said |= {status_message_with_advice(world.snapshot, task) for task in world.snapshot.tasks.unplaced()}
    assert world.places(db) == {1: "n2"} and not any("--empty" in each for each in said)
    world.constrain(db, "node.id==n1")
    world.run(90)
    assert world.places(db) == {1: "n1"}


@pytest.mark.parametrize("after", [0.5, 6, 11, 16, 21, 30])
def test_the_rollback_of_a_constraint_loses_nothing_at_any_point(after: float) -> None:
    world = ManyVolumes()
    db = world.start("db", "data", on="n1")
    world.constrain(db, "node.id==n1")
    world.run(30)
    world.constrain(db, "node.id==n2")
    world.run(after)
    world.roll_back(db)
    world.run(120)
    assert world.places(db) == {1: "n1"} and not moving(world)


def test_a_constraint_moves_one_replica_at_a_time() -> None:
    world = ManyVolumes(nodes=4)
    db = world.start("db", "data-{{.Task.Slot}}", replicas=3, on="n1")
    world.constrain(db, "node.id!=n1")
    for _ in range(300):
        world.run(0.5)
        assert len(world.places(db)) >= 2
    assert sorted(world.places(db).values()) == ["n2", "n3", "n4"]


def test_a_constraint_takes_no_volume_from_another_slot() -> None:
    world = ManyVolumes()
    db, reader = world.start("db", "data", on="n1"), world.start("reader", "data")
    world.constrain(db, "node.id==n2")
    world.run(90)
    assert not moving(world) and world.places(reader) == {1: "n1"} and "n2" not in world.places(db).values()
    world.remove_service(reader)
    world.run(90)
    assert world.places(db) == {1: "n2"}


def test_a_constraint_waits_if_its_node_has_files_under_that_name() -> None:
    world = ManyVolumes()
    db = world.start("db", "data", on="n1")
    world.leave("n2", "data")
    other = world.files("n2", "data")
    world.constrain(db, "node.id==n2")
    world.run(90)
    assert not moving(world) and "n2" not in world.places(db).values() and world.files("n2", "data") == other


def test_idle_volumes_that_a_drain_has_parted_meet_again_for_their_task() -> None:
    world = ManyVolumes()
    world.remove_service(world.start("db", "data", "log", on="n1"))
    world.run(30)
    assert world.drain("n1") == {} and world.home("data") != world.home("log")
    db = world.start("db", "data", "log")
    world.run(60)
    assert world.places(db) == {1: world.home("data")}


def test_volume_move_takes_linked_volumes_and_tasks_along() -> None:
    world = ManyVolumes()
    db, reader = world.start("db", "data", "log", on="n1"), world.start("reader", "log", "index")
    world.leave("n1", "idle")
    assert world.move("data", "n3") == ["data", "index", "log"] and world.move("idle", "n2") == ["idle"]
    world.run(90)
    assert world.places(db) == world.places(reader) == {1: "n3"} and world.home("idle") == "n2"


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(3, 20))])
def test_no_mix_of_drains_constraints_moves_and_outages_loses_a_write(seed: int) -> None:
    world, rng = ManyVolumes(seed, nodes=4), random.Random(seed)
    services = [
        world.start("db", "data", "log"),
        world.start("own", "own-{{.Task.Slot}}", replicas=2),
        world.start("same", "same", replicas=2, per_node=1),
    ]
    nodes = sorted(world.agents)
    actions = [
        lambda node_id: world.set_availability(node_id, AVAILABILITY_DRAIN),
        lambda node_id: [world.set_availability(each, AVAILABILITY_ACTIVE) for each in nodes],
        lambda node_id: world.constrain(rng.choice(services), f"node.id!={node_id}"),
        lambda node_id: world.move(rng.choice(("data", "own-1", "same")), node_id),
        lambda node_id: (world.cut(node_id), world.run(rng.choice((3, 20, 90))), world.heal(node_id)),
        lambda node_id: world.new_leader(),
    ]
    for _ in range(20):
        with suppress(FailedPrecondition, NotFound):
            rng.choice(actions)(rng.choice(nodes))
        world.run(rng.choice((0.5, 4, 9, 14, 40)))
    for service_id in services:
        world.constrain(service_id)
    actions[1]("")
    world.run(300)
    assert [len(world.places(each)) for each in services] == [1, 2, 2]
    assert not any(each.HasField("namesake") for each in world.declared())


def test_the_volumes_of_a_slot_move_from_two_nodes_to_a_third() -> None:
    world = ManyVolumes()
    world.leave("n1", "rows")
    world.leave("n2", "files")
    world.move("rows", "n3")
    world.move("files", "n3")
    db = world.start("db", "rows", "files")
    world.run(120)
    assert (world.home("rows"), world.home("files"), world.places(db)) == ("n3", "n3", {1: "n3"})
