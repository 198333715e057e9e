"""Tasks that have reserved the memory which their host then keeps for itself."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Update, copy_of
from orchestrator.core.store.states import is_unplaceable
from tests.support.simulations.control_plane.world import World, service_spec

GIB = 1 << 30


def reserving(memory: int, shape: str = "replicated") -> types.ServiceSpec:
    spec = service_spec(1)
    spec.task.reservations.memory_bytes = memory
    if shape == "volume":
        spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="rows", target="/data")
    elif shape == "global":
        getattr(spec.mode, "global").SetInParent()
    elif shape == "start-first":
        spec.update.order = types.UPDATE_ORDER_START_FIRST
    elif shape == "member":
        spec.labels["swarm.quorum"] = "true"
    return spec


def set_reserve(world: World, node_id: str, size: int) -> None:
    node = copy_of(world.snapshot.nodes[node_id])
    node.description.memory_reserve_bytes = size
    world.commit("dispatcher", [Update(node)])


def overbooked(shape: str = "volume") -> tuple[World, str, str]:
    """Two services have reserved all memory of the only node, which then keeps a quarter for itself."""
    world = World(1, nodes=1)
    db, other = world.create_service("db", reserving(3 * GIB, shape)), world.create_service("other", reserving(GIB))
    world.run(30)
    before = world.containers()
    set_reserve(world, "n1", GIB)
    world.run(30)
    assert world.containers() == before and len(before) == 2
    return world, db, other


def update(world: World, service_id: str, memory: int, image: str = "better") -> None:
    def change(spec: types.ServiceSpec) -> None:
        spec.task.container.image, spec.task.reservations.memory_bytes = image, memory

    world.update_service(service_id, change)
    world.run(60)


@pytest.mark.parametrize("shape", ["volume", "replicated", "global", "start-first", "member"])
def test_successors_may_use_the_reserve_after_a_crash_an_update_and_a_reboot(shape: str) -> None:
    world, db, other = overbooked(shape)
    seen = {task.id for task in world.serving(db)}

    def check_replaced() -> None:
        world.run(60)
        (task,) = world.serving(db)
        assert task.id not in seen and world.serving(other)
        seen.add(task.id)

    world.container_ends(world.agents["n1"], world.serving(db)[0].id)
    check_replaced()
    update(world, db, 3 * GIB)
    check_replaced()
    world.crash("n1")
    world.run(120)
    world.heal("n1")
    check_replaced()


def test_a_higher_reservation_does_not_get_the_reserve() -> None:
    world, db, other = overbooked()
    world.remove_service(other)
    old = world.serving(db)
    update(world, db, 3 * GIB + 1)
    assert world.serving(db) == old and "too little memory" in world.tasks(db)[-1].status.message


def test_a_rollback_gets_back_the_reservation_that_a_failed_update_has_lowered() -> None:
    world, db, _ = overbooked("replicated")
    update(world, db, GIB, image="crashing")
    (task,) = world.serving(db)
    assert world.snapshot.revisions[task.revision_id].spec.task.reservations.memory_bytes == 3 * GIB


def test_a_further_task_fits_only_if_it_reserves_no_memory() -> None:
    world, _, other = overbooked()
    world.scale(other, 2)
    small, plain = world.create_service("small", reserving(1 << 24)), world.create_service("plain", reserving(0))
    world.run(30)
    assert [len(world.serving(each)) for each in (other, small, plain)] == [1, 0, 1]


def test_a_task_does_not_get_the_reserve_of_another_node() -> None:
    world, db, _ = overbooked("replicated")
    set_reserve(world, world.add_node(2), 2 * GIB)
    world.crash("n1")
    world.run(120)
    assert is_unplaceable(world.tasks(db)[-1])


def test_an_update_does_not_use_the_reserve_to_run_two_tasks_of_a_slot() -> None:
    world = World(1, nodes=1)
    set_reserve(world, "n1", GIB)
    web = world.create_service("web", reserving(2 * GIB, "start-first"))
    world.run(30)
    update(world, web, 2 * GIB)
    (task,) = world.serving(web)
    assert "too little memory" in task.stop_first_reason
