"""A drain or move chooses only a node that has room for its tasks. Each node has 4 GiB."""

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1.control_pb2 import MoveServiceRequest
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, PUBLISH_MODE_HOST, ServiceSpec

from orchestrator.api.volumes.moves import move
from orchestrator.core.volumes.departures import drain_outcomes
from tests.support.simulations.control_plane.world import service_spec
from tests.support.simulations.volumes.many import ManyVolumes

GIB = 1 << 30


def reserving(gib: int, on: str) -> ServiceSpec:
    spec = service_spec(1)
    spec.task.reservations.memory_bytes = gib * GIB
    spec.task.placement.constraints.append(f"node.id=={on}")
    return spec


def task_ids(world: ManyVolumes, *services: str) -> list[str]:
    return [task.id for service in services for task in world.serving(service)]


def targets(world: ManyVolumes) -> dict[str, str]:
    return {each.spec.name: each.home.next_node_id for each in world.declared() if each.home.next_node_id}


def move_service(world: ManyVolumes, name: str, node_id: str) -> None:
    world._api(move(world.snapshot, MoveServiceRequest(reference=name, node=node_id), world.now, ids=world.new_id)[0])


@pytest.mark.parametrize(("full", "free"), [("n2", "n3"), ("n3", "n2")])
def test_a_drain_passes_over_a_full_node(full: str, free: str) -> None:
    world = ManyVolumes()
    world.create_service("large", reserving(3, full))
    db = world.start("db", "data", on="n1", memory=3 * GIB)
    assert world.drain("n1", 60) == {} and world.places(db) == {1: free}


def test_a_drain_passes_over_a_node_whose_host_port_is_taken() -> None:
    world, spec = ManyVolumes(), reserving(0, "n2")
    spec.ports.add(target_port=80, published_port=80, mode=PUBLISH_MODE_HOST)
    world.create_service("other", spec)
    db = world.start("db", "data", on="n1")
    world.update_service(db, lambda own: own.ports.extend(spec.ports))
    world.run(30)
    assert world.drain("n1", 60) == {} and world.places(db) == {1: "n3"}


@pytest.mark.parametrize("volumes", [["data"], []])
def test_a_move_to_a_full_node_is_refused(volumes: list[str]) -> None:
    world = ManyVolumes()
    world.create_service("large", reserving(3, "n2"))
    world.start("db", *volumes, on="n1", memory=3 * GIB)
    with pytest.raises(FailedPrecondition, match=r'"n2" has too little memory \(3 GiB wanted, 1 GiB free\).*"db"'):
        move_service(world, "db", "n2")
    for name in volumes:
        with pytest.raises(FailedPrecondition, match="too little memory"):
            world.move(name, "n2")


def test_linked_services_need_room_together_unless_one_is_stopped() -> None:
    world = ManyVolumes()
    world.create_service("small", reserving(1, "n2"))
    db, reader = world.start("db", "data", on="n1", memory=2 * GIB), world.start("reader", "data", memory=2 * GIB)
    with pytest.raises(FailedPrecondition, match="too little memory"):
        world.move("data", "n2")
    world.set_stopped(reader, True)
    world.run(20)
    world.move("data", "n2")
    world.run(60)
    assert world.places(db) == {1: "n2"}


def test_the_replicas_of_one_move_need_room_together() -> None:
    world = ManyVolumes()
    world.start("db", "data-{{.Task.Slot}}", replicas=3, memory=2 * GIB)
    with pytest.raises(FailedPrecondition, match="too little memory"):
        move_service(world, "db", "n2")


def test_a_move_that_has_begun_holds_its_room_against_the_next_one() -> None:
    world = ManyVolumes()
    world.start("a", "a", on="n1", memory=3 * GIB), world.start("b", "b", on="n2", memory=3 * GIB)
    assert world.move("a", "n3") == world.move("a", "n3") == ["a"]
    with pytest.raises(FailedPrecondition, match="too little memory"):
        world.move("b", "n3")


def test_the_volumes_of_one_drain_do_not_count_on_the_same_room() -> None:
    world = ManyVolumes(nodes=2)
    world.create_service("small", reserving(1, "n2"))
    world.start("a", "a", on="n1", memory=2 * GIB), world.start("b", "b", on="n1", memory=2 * GIB)
    assert [each.name for each in drain_outcomes(world.snapshot, world.snapshot.nodes["n1"]) if each.cause] == ["b"]
    assert world.drain("n1", 60) == {"b": "NO_ROOM"} and world.home("a") == "n2"


def test_the_other_tasks_of_a_drained_node_leave_the_room_of_its_volumes() -> None:
    world = ManyVolumes()
    world.create_service("large", reserving(2, "n3"))
    db, web = world.start("db", "data", on="n1", memory=3 * GIB), world.start("web", on="n1", memory=GIB)
    world.create_service("small", reserving(1, "n2"))
    for number in range(3):  # so the scheduler prefers n2
        world.create_service(f"idle{number}", reserving(0, "n3"))
    world.run(10)
    assert world.drain("n1", 60) == {}
    assert (world.places(db), world.places(web)) == ({1: "n2"}, {1: "n3"})


def test_a_move_ends_before_anything_stops_if_its_target_fills_up() -> None:
    world = ManyVolumes()
    db = world.start("db", "data", on="n1", memory=3 * GIB)
    before = task_ids(world, db)
    world.move("data", "n2")
    large = world.create_service("large", reserving(3, "n2"))
    world.run(60)
    assert not targets(world) and task_ids(world, db) == before and world.places(large) == {1: "n2"}


def test_a_drain_chooses_again_if_its_target_fills_up() -> None:
    world = ManyVolumes()
    db = world.start("db", "data", on="n1", memory=3 * GIB)
    world.set_availability("n1", AVAILABILITY_DRAIN)
    world.deliver()
    first = targets(world)["data"]
    world.create_service("large", reserving(3, first))
    world.run(90)
    assert set(world.places(db).values()) == {"n2", "n3"} - {first}


def test_no_task_takes_the_room_once_a_move_has_stopped_its_tasks() -> None:
    world = ManyVolumes()
    db = world.start("db", "data", on="n1", memory=3 * GIB)
    world.move("data", "n2")
    while not world.declared()[0].home.HasField("leaving_since"):
        assert targets(world)
        world.run(0.5)
    large = world.create_service("large", reserving(3, "n2"))
    world.run(60)
    assert world.places(db) == {1: "n2"} and not world.places(large)


def test_a_volume_follows_a_constraint_only_when_that_node_has_room() -> None:
    world = ManyVolumes()
    large = world.create_service("large", reserving(3, "n2"))
    db = world.start("db", "data", on="n1", memory=3 * GIB)
    before = task_ids(world, db)
    world.constrain(db, "node.id==n2")
    world.run(60)
    assert task_ids(world, db) == before
    world.set_stopped(large, True)
    world.run(60)
    assert world.places(db) == {1: "n2"}
