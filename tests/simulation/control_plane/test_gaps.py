"""A host that was silent for a while costs no more than its silence, and a dead one is still replaced at once."""

import pytest
from swarm.v1.control_pb2 import OUTCOME_CONVERGED
from swarm.v1.types_pb2 import MOUNT_TYPE_BIND, RESTART_CONDITION_NONE, TASK_STATE_STARTING, Task, UpdateStatus

from orchestrator.core.controllers.losses import FLAP_THRESHOLD, MAX_REPLACEMENT_PAUSE
from orchestrator.core.controllers.outages import JOB_WAIT, SILENT_NODE_WAIT
from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.store.states import is_live
from tests.support.simulations.control_plane.copying import CopyingWorld
from tests.support.simulations.control_plane.specs import global_job, job
from tests.support.simulations.control_plane.world import DOWN_AFTER, Agent, World, service_spec

START = 15.0  # seconds


class SlowWorld(World):
    """Its tasks need START seconds to serve."""

    def _schedule_step(self, agent: Agent, task_id: str) -> None:
        if task_id not in agent.tasks or agent.tasks[task_id].state != TASK_STATE_STARTING:
            super()._schedule_step(agent, task_id)
            return
        agent.busy.add(task_id)
        self.after(START, lambda: self.agent_step(agent, task_id))


def started(replicas: int, nodes: int = 4) -> tuple[World, str, list[Task]]:
    world = SlowWorld(1, nodes=nodes)
    web = world.create_service("web", service_spec(replicas))
    world.run(60)
    return world, web, world.serving(web)


def ids(tasks: list[Task]) -> list[str]:
    return [task.id for task in tasks]


def gap(world: World, nodes: list[str], seconds: float) -> None:
    for node_id in nodes:
        world.cut(node_id)
    world.run(seconds)
    for node_id in nodes:
        world.heal(node_id)


@pytest.mark.parametrize("new_leader", [False, True])
@pytest.mark.parametrize("seconds", [3.1, 5, 10, 17])
def test_a_task_whose_host_returns_before_its_successor_serves_stays(seconds: float, new_leader: bool) -> None:
    world, web, (task,) = started(1)
    for _ in range(3):
        gap(world, [task.node_id], seconds)
        if new_leader:
            world.new_leader()
        assert ids(world.serving(web)) == [task.id]
        world.run(5)
    world.run(60)
    assert list(world.containers()) == ids(world.serving(web)) == [task.id]


def test_a_task_gives_way_to_a_successor_that_serves() -> None:
    world, web, (task,) = started(1)
    world.cut(task.node_id)
    world.run(DOWN_AFTER + START + 3)
    (successor,) = world.serving(web)
    assert successor.id != task.id
    world.heal(task.node_id)
    world.run(30)
    assert list(world.containers()) == [successor.id]


def test_a_host_that_returns_without_its_task_does_not_cost_the_successor_its_start() -> None:
    world, web, (task,) = started(1)
    world.crash(task.node_id)
    world.run(10)
    successor = world.tasks(web)[-1]
    world.heal(task.node_id)
    world.run(START - 4)
    assert ids(world.serving(web)) == [successor.id] != [task.id]


@pytest.mark.parametrize("seconds", [3.1, 5, 10])
def test_a_database_with_failover_keeps_running_while_its_lease_lasts(seconds: float) -> None:
    world = CopyingWorld(1, failover=0)
    world.run(200)
    (task,) = world.serving(world.db)
    for _ in range(5):  # together they last longer than the takeover delay
        gap(world, [task.node_id], seconds)
        world.run(5)
    world.run(60)
    assert ids(world.serving(world.db)) == [task.id] and world.volume.home.generation == 1


@pytest.mark.parametrize("seconds", [10, 40])
def test_a_switch_that_reboots_moves_no_task(seconds: float) -> None:
    world = World(1, nodes=5)
    web = world.create_service("web", service_spec(10))
    world.run(60)
    before, (_, *workers) = ids(world.tasks(web)), sorted(world.agents)
    for node_id in workers:
        world.cut(node_id)
    world.run(seconds)
    for node_id in workers:
        world.heal(node_id)
        world.run(2)
    world.run(120)
    assert ids(world.tasks(web)) == before


def test_the_doubt_of_a_leader_that_hears_nobody_ends() -> None:
    world, web, tasks = started(4)
    leader, *workers = sorted(world.agents)
    for node_id in workers:
        world.crash(node_id)
    world.run(MAX_REPLACEMENT_PAUSE)
    world.new_leader()
    assert ids(world.tasks(web)) == ids(tasks)
    world.run(DOWN_AFTER + START + 3)
    assert [task.node_id for task in world.serving(web)] == [leader] * 4


def test_a_host_that_stays_away_is_replaced_soon_after_the_others_are_back() -> None:
    world, web, _ = started(4)
    _, dead, *others = sorted(world.agents)
    world.crash(dead)
    gap(world, others, 10)
    world.run(10 + START + 3)
    assert len(world.serving(web)) == 4 and dead not in {task.node_id for task in world.serving(web)}


@pytest.mark.parametrize("returns", [False, True])
def test_a_job_waits_before_it_runs_elsewhere(returns: bool) -> None:
    world = World(1)
    world.job_seconds = 100, 100
    service = world.create_service("job", job(1))
    world.run(10)
    (task,) = world.tasks(service)
    world.cut(task.node_id)
    world.run(JOB_WAIT)
    assert ids(world.tasks(service)) == [task.id]
    if returns:
        world.heal(task.node_id)
    world.run(DOWN_AFTER + 3)
    assert ([each.id for each in world.tasks(service) if is_live(each)] == [task.id]) == returns


@pytest.mark.parametrize("removed", [False, True])
def test_a_lost_job_obeys_its_restart_policy(removed: bool) -> None:
    world, spec = World(1), job(1)
    world.job_seconds = 100, 100
    spec.task.restart.condition = RESTART_CONDITION_NONE
    service = world.create_service("job", spec)
    world.run(10)
    (task,) = world.tasks(service)
    world.cut(task.node_id)
    world.run(DOWN_AFTER + 1)
    if removed:
        world.remove_node(task.node_id)
    world.run(JOB_WAIT + 120)
    (run,) = world.snapshot.services[service].runs
    assert all(each.id == task.id for each in world.tasks(service))
    assert run.HasField("ended_at") and run.failed
    progress = measure_rollout(world.snapshot, world.snapshot.services[service], UpdateStatus(), world.now)
    assert "is not restarted" in progress.message and ("lost with its node" in progress.message) != removed


def test_a_global_job_does_without_a_lost_host() -> None:
    world, spec = World(1), global_job()
    world.job_seconds = 100, 100
    spec.task.restart.condition = RESTART_CONDITION_NONE
    service = world.create_service("job", spec)
    world.run(10)
    world.cut("n2")
    world.run(200)
    assert (
        measure_rollout(world.snapshot, world.snapshot.services[service], UpdateStatus(), world.now).outcome
        == OUTCOME_CONVERGED
    )


@pytest.mark.parametrize(("seconds", "stays"), [(10, True), (17, False)])
def test_a_writer_of_shared_storage_gets_no_second_writer_in_a_short_gap(seconds: int, stays: bool) -> None:
    world, spec = World(1), service_spec(1)
    spec.task.container.mounts.add(type=MOUNT_TYPE_BIND, source="/nfs", target="/data")
    service = world.create_service("writer", spec)
    world.run(30)
    (task,) = world.tasks(service)
    gap(world, [task.node_id], seconds)
    world.run(30)
    assert (ids(world.tasks(service)) == [task.id]) == stays and len(world.serving(service)) == 1


def test_the_tasks_of_a_flapping_host_are_replaced_later() -> None:
    world, web, (task,) = started(1)
    for _ in range(FLAP_THRESHOLD - 1):
        gap(world, [task.node_id], 5)
        world.run(30)
    before = ids(world.tasks(web))
    world.cut(task.node_id)
    world.run(DOWN_AFTER + SILENT_NODE_WAIT - 1)
    assert ids(world.tasks(web)) == before
    world.run(START + 4)
    assert [each.node_id != task.node_id for each in world.serving(web)] == [True]
