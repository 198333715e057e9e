"""Only tasks that are ready count: for `status`, and for whatever stops tasks on purpose."""

import pytest
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import PromoteVolumeRequest

from orchestrator.api.volumes.promotion import promote
from orchestrator.core.controllers.rebalancing import plan_moves
from tests.support.simulations.control_plane.forecasts import predicted
from tests.support.simulations.control_plane.members import Members
from tests.support.simulations.control_plane.reports import HOST_RESTARTED
from tests.support.simulations.control_plane.world import service_spec

BETTER = {"container": {"image": "better"}}


def test_status_names_tasks_that_run_and_are_not_ready() -> None:
    world = Members()
    tasks = world.serving(world.db)
    for task, left, severity in zip(tasks, (2, 1, 0), ("warning", "warning", "critical"), strict=True):
        world.set_ready(task, False)
        found = world.problems()["not-ready"]
        assert (found.problem, found.severity) == (
            f"has {left} of 3 tasks ready: db.1: not ready: no primary",
            severity,
        )
    for task in tasks:
        world.set_ready(task, True)
    assert not world.problems() and len(world.ready()) == 3


def test_status_names_a_restarted_task_that_does_not_become_ready() -> None:
    world = Members()
    world.starts_hang, task = True, world.serving(world.db)[0]
    world._end(world.agents[task.node_id], task.id, HOST_RESTARTED)
    world.run(15)
    assert not world.problems()
    world.run(15)
    assert world.problems().keys() == {"not-ready"}


@pytest.mark.parametrize("lost", ["n1", "n3"])
def test_an_update_waits_for_a_lost_member_and_never_leaves_fewer_than_two(lost: str) -> None:
    world = Members()
    left = world.lose(lost)
    world.change(task=BETTER)
    world.run(300)
    assert world.ready() == left and "the update does not stop db." in world.problems()["held"].problem
    world.heal(lost)
    for _ in range(3000):
        world.run(0.02)
        assert len(world.ready()) >= 2
    assert world.images() == ["better"] * 3 and not world.problems()


def test_more_parallelism_overrides_the_wait() -> None:
    world = Members()
    world.lose("n2")
    world.change(task=BETTER)
    world.run(60)
    assert world.problems()["held"].advice.endswith(" --update-parallelism 2 db")
    world.change(update={"parallelism": 2})
    world.run(60)
    assert world.images() == ["better"] * 2 and "held" not in world.problems()


def test_a_drain_waits_for_a_lost_member_and_its_forecast_says_so() -> None:
    world = Members()
    left = world.lose("n1")
    effect = predicted(world, drain="n2")["db"]
    assert "the drain of n2 leaves db.2 running" in effect.reason and "Repair db.1 before" in effect.advice
    world.set_availability("n2", types.AVAILABILITY_DRAIN)
    world.run(300)
    assert world.ready() == left and "the drain of n2" in world.problems()["held"].problem
    world.heal("n1")
    world.run(60)
    assert len(world.ready()) == 3 and "waits-for-data" in world.problems() and "held" not in world.problems()


def test_the_replicas_of_a_drained_node_do_not_hold_each_other() -> None:
    world, spec = Members(), service_spec(3)
    spec.task.placement.constraints.append("node.hostname==n1")
    web = world.create_service("web", spec)
    world.run(30)
    world.update_service(web, lambda changed: changed.task.placement.ClearField("constraints"))
    world.run(30)
    world.set_availability("n1", types.AVAILABILITY_DRAIN)
    world.run(60)
    assert len(world.serving(web)) == 3 and all(task.node_id != "n1" for task in world.serving(web))


@pytest.mark.parametrize("broken", [(0, 1, 2), (1, 2), (2,)])
def test_a_fix_reaches_tasks_that_are_not_ready(broken: tuple[int, ...]) -> None:
    world = Members()
    tasks = world.serving(world.db)
    world.change(task=BETTER)
    world.run(0)  # the update has chosen the first slot
    for number in broken:
        world.set_ready(tasks[number], False)
    world.run(60)
    assert world.images() == ["better"] * 3


def test_an_update_that_tolerates_failures_passes_them() -> None:
    world = Members()
    world.change(task={"container": {"image": "crashing"}}, update={"failure_action": types.FAILURE_ACTION_CONTINUE})
    world.run(60)
    assert "good" not in world.images()


def test_the_advice_for_a_lost_member_touches_no_other() -> None:
    world = Members()
    left = world.lose("n1")
    world.add_node(4)
    name = world.problems()["waits-for-data"].advice.partition("volume promote --empty ")[2].split()[0]
    request = PromoteVolumeRequest(reference=name, empty=True)
    world.commit("api", promote(world.snapshot, request, world.now, ids=world.new_id))
    world.run(60)
    whole = world.ready()
    assert left < whole and not world.problems()


def test_the_successor_of_a_task_that_stayed_has_the_new_constraint() -> None:
    world = Members()
    web = world.create_service("web", service_spec(1))
    world.run(30)
    (task,) = world.serving(web)
    world.update_service(web, lambda spec: spec.task.placement.constraints.append(f"node.hostname=={task.node_id}"))
    world.run(30)
    assert world.serving(web) == [task]
    world.set_availability(task.node_id, types.AVAILABILITY_DRAIN)
    world.run(60)
    assert {each.node_id for each in world.tasks(web)} == {task.node_id, ""}


def test_a_global_service_does_not_wait_for_nodes_that_cannot_run_it() -> None:
    world, spec = Members(), service_spec(1)
    for number in (4, 5):
        world.add_node(number)
    getattr(spec.mode, "global").SetInParent()
    spec.task.placement.avoid.add(service="db")
    agent = world.create_service("agent", spec)
    world.run(30)
    world.lose("n5")
    world.update_service(agent, lambda spec: spec.task.container.env.append("A=1"))
    world.run(60)
    assert world.snapshot.services[agent].revision_id in {task.revision_id for task in world.serving(agent)}


@pytest.mark.parametrize("is_repaired", [True, False])
def test_rebalancing_waits_for_a_task_that_is_not_ready(is_repaired: bool) -> None:
    world = Members()
    world.lose("n3")
    web = world.create_service("web", service_spec(6))
    world.run(30)
    before = world.serving(web)
    world.set_ready(before[0], False)
    world.update_service(web, lambda spec: setattr(spec, "rebalance", types.REBALANCE_AUTO))
    world.heal("n3")
    world.run(300)
    assert {task.id for task in world.tasks(web)} == {task.id for task in before}
    [hold] = plan_moves(world.snapshot, world.snapshot.services, world.clock.wall()).holds
    assert f"while web.{before[0].slot} does not serve" in hold and "--update-parallelism 2 web" in hold
    if is_repaired:
        world.set_ready(before[0], True)
    else:
        world.update_service(web, lambda spec: setattr(spec.update, "parallelism", 2))
    world.run(300)
    assert sum(task.node_id == "n3" for task in world.serving(web)) == 2
