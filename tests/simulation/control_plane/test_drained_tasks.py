"""A drain leaves a task running until its successor can start."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.drains import tasks_left_on_drained_node
from tests.support.simulations.control_plane.actions import announce
from tests.support.simulations.control_plane.forecasts import predicted
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.world import World, service_spec


def without_room(order: types.UpdateOrder.ValueType = types.UPDATE_ORDER_STOP_FIRST) -> tuple[World, types.Task]:
    """Returns the task on n1. The other node has no room for it."""
    world, spec = World(1, nodes=2), service_spec(2)
    spec.task.reservations.memory_bytes, spec.update.order = 3 << 30, order
    web = world.create_service("web", spec)
    world.run(20)
    return world, next(task for task in world.serving(web) if task.node_id == "n1")


def drain(world: World) -> dict[str, str]:
    world.set_availability("n1", types.AVAILABILITY_DRAIN)
    world.run(120)
    return {
        each.task.id: each.why_stays
        for each in tasks_left_on_drained_node(world.snapshot, world.snapshot.nodes["n1"], world.now)
    }


def held(world: World) -> list[str]:
    return [each.problem for each in findings_of(world) if each.kind == "held"]


@pytest.mark.parametrize("order", [types.UPDATE_ORDER_STOP_FIRST, types.UPDATE_ORDER_START_FIRST])
def test_a_task_stays_and_is_named_until_a_node_has_room(order: types.UpdateOrder.ValueType) -> None:
    world, task = without_room(order)
    assert predicted(world, drain="n1")["web"].is_left_running
    assert "too little memory" in drain(world)[task.id] and task.id in world.containers()
    (problem,) = held(world)
    assert f"the drain of n1 leaves web.{task.slot} running" in problem
    world.add_node(3)
    world.run(30)
    assert sorted(world.containers().values()) == ["n2", "n3"] and not held(world)


@pytest.mark.parametrize("order", [types.UPDATE_ORDER_STOP_FIRST, types.UPDATE_ORDER_START_FIRST])
def test_the_end_of_the_drain_restarts_nothing(order: types.UpdateOrder.ValueType) -> None:
    world, _ = without_room(order)
    before = world.containers()
    drain(world)
    world.set_availability("n1", types.AVAILABILITY_ACTIVE)
    world.run(60)
    assert world.containers() == before and not world.snapshot.tasks.unplaced_count()


@pytest.mark.parametrize("way", ["shutdown", "stop", "scale"])
def test_how_a_user_stops_it_anyway(way: str) -> None:
    world, task = without_room()
    drain(world)
    if way == "shutdown":
        announce(world, "n1")
    elif way == "stop":
        world.set_stopped(task.service_id, True)
    else:
        world.scale(task.service_id, 1)
    world.run(5)
    assert list(world.containers().values()) == ([] if way == "stop" else ["n2"]) and not held(world)


def test_a_successor_that_fails_is_named() -> None:
    world = World(1, nodes=2)
    world.create_service("web", service_spec(2))
    world.run(20)
    world.bad_images.add("good")
    (why,) = drain(world).values()
    assert "its successor fails to start" in why
    assert [each.kind for each in findings_of(world) if each.type == "service"] == ["held"]


def test_a_job_that_can_run_nowhere_else_finishes_once() -> None:
    world, spec = World(1, nodes=2), service_spec(1)
    spec.mode.replicated_job.total_completions = 1
    spec.task.placement.constraints.append("node.id==n1")
    world.job_seconds = (60.0, 60.0)
    job = world.create_service("job", spec)
    world.run(10)
    (task,) = world.tasks(job)
    world.set_availability("n1", types.AVAILABILITY_DRAIN)
    world.run(120)
    world.set_availability("n1", types.AVAILABILITY_ACTIVE)
    world.run(120)
    assert [each.id for each in world.tasks(job) if each.status.state == types.TASK_STATE_COMPLETE] == [task.id]
