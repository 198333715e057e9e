"""In a swarm that was restored at a new address, only the tasks on the original's workers reach the outside."""

from typing import Any

import pytest
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.rules.restores import isolating_from
from swarm.v1 import types_pb2 as types
from swarm.v1.stacks_pb2 import RELEASE_STATE_FAILED, RELEASE_STATE_ROLLED_BACK

from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.queries.clones import deny_all_egress
from orchestrator.core.services.resuming import restart_updates_after_isolation
from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings.stacks.unfinished import unfinished_restore_or_deploy_findings
from tests.support.simulations.control_plane.specs import job
from tests.support.simulations.control_plane.stacks import StackWorld, shop
from tests.support.simulations.control_plane.world import World, service_spec

WAYS_OUT: list[dict[str, Any]] = [
    {"networks": [{"network": "host"}]},
    {"log": {"name": "fluentd"}},
    {"log": {"name": "syslog", "options": {"syslog-address": "udp://logs.example"}}},
    {"container": {"privileged": True}},
    {"container": {"host_pid": True}},
    {"container": {"capabilities_add": ["net_admin"]}},
    {"container": {"capabilities_add": ["ALL"]}},
    {"container": {"mounts": [{"type": types.MOUNT_TYPE_BIND, "source": "/run/docker.sock", "target": "/s"}]}},
    {"pre_start": [{"privileged": True}]},
]


def label(world: World, value: str) -> None:
    cluster = copy_of(require_cluster(world.snapshot))
    cluster.spec.labels.clear()
    cluster.spec.labels.update({RESTORED_LABEL: value} if value else {})
    world.commit("api", [Update(cluster), *restart_updates_after_isolation(world.snapshot, cluster, world.now)])


def isolated(nodes: int) -> World:
    """The last node is the new host."""
    world = World(1, nodes=nodes)
    label(world, isolating_from(nodes))
    return world


def spec_with(replicas: int, task: dict[str, Any]) -> types.ServiceSpec:
    spec = service_spec(replicas)
    spec.task.MergeFrom(types.TaskSpec(**task))
    return spec


def closed_by_node(world: World, service_id: str) -> dict[str, bool]:
    return {task.node_id: task.team_limits.egress == deny_all_egress() for task in world.serving(service_id)}


def test_tasks_on_new_nodes_are_closed_and_open_without_a_restart() -> None:
    world = isolated(2)
    world.add_node(3)
    web = world.create_service("web", spec_with(3, {"log": {"name": "journald"}}))
    world.run(60)
    tasks = {task.id for task in world.serving(web)}
    assert closed_by_node(world, web) == {"n1": False, "n2": True, "n3": True}
    assert "reach nothing outside" in next(unfinished_restore_or_deploy_findings(world.snapshot)).problem
    world.new_leader()
    world.run(60)
    assert closed_by_node(world, web) == {"n1": False, "n2": True, "n3": True}
    label(world, "")
    world.run(60)
    limits, lifted = {task.node_id: task.team_limits for task in world.serving(web)}, types.TaskLimits(egress={})
    assert limits == {"n1": types.TaskLimits(), "n2": lifted, "n3": lifted}
    assert {task.id for task in world.serving(web)} == tasks


@pytest.mark.parametrize("task", WAYS_OUT, ids=str)
def test_a_task_that_cannot_be_closed_waits(task: dict[str, Any]) -> None:
    world = isolated(1)
    web = world.create_service("web", spec_with(1, task))
    world.run(60)
    (waiting,) = world.tasks(web)
    assert waiting.status.state == types.TASK_STATE_PENDING and "swarmctl swarm resume" in waiting.status.message
    label(world, "")
    world.run(60)
    assert world.serving(web)


def test_a_task_that_cannot_be_closed_runs_on_a_worker_of_the_original() -> None:
    world = isolated(2)
    web, everywhere = world.create_service("web", spec_with(3, WAYS_OUT[0])), spec_with(1, WAYS_OUT[0])
    getattr(everywhere.mode, "global").SetInParent()
    agent = world.create_service("agent", everywhere)
    world.run(60)
    assert [task.node_id for task in world.serving(web)] == ["n1"] * 3
    assert [task.node_id for task in world.serving(agent)] == ["n1"]


def test_no_task_moves_to_a_new_node_by_itself() -> None:
    world, spec = World(1, nodes=1), service_spec(4)
    spec.rebalance = types.REBALANCE_AUTO
    web = world.create_service("web", spec)
    world.run(60)
    label(world, isolating_from(2))
    world.add_node(2)
    world.run(900)
    assert closed_by_node(world, web) == {"n1": False}
    label(world, "")
    world.run(900)
    assert closed_by_node(world, web) == {"n1": False, "n2": False}


def test_schedules_fire_only_after_the_swarm_is_resumed() -> None:
    world = isolated(1)
    tick = world.create_service("tick", job(cron="* * * * *"))
    world.run(600)
    assert not world.snapshot.services[tick].runs
    label(world, "")
    world.run(120)
    assert world.snapshot.services[tick].runs


def test_a_standby_at_a_former_address_limits_no_task() -> None:
    world = World(1, nodes=1)
    label(world, "true")
    web, tick = world.create_service("web", service_spec(1)), world.create_service("tick", job(cron="* * * * *"))
    world.run(120)
    assert closed_by_node(world, web) == {"n1": False} and world.snapshot.services[tick].runs


@pytest.mark.slow
def test_nothing_that_the_original_began_rolls_back() -> None:
    world = StackWorld(1, nodes=1)
    world.release("A")
    world.deploy(shop("B", worker="needs-egress"))
    world.crashing_images["needs-egress"] = 1.0
    while world.service("worker").update_status.state != types.UPDATE_STATE_UPDATING:
        world.run(0.1)
    world.add_node(2)
    label(world, isolating_from(2))
    world.set_availability("n1", types.AVAILABILITY_DRAIN)
    world.run(120)
    assert world.releases[-1].state == RELEASE_STATE_FAILED and "deploy again" in world.releases[-1].error
    assert world.service("worker").update_status.state == types.UPDATE_STATE_UPDATING
    world.crashing_images.clear()
    label(world, "")
    world.run(300)
    assert world.service("worker").update_status.state == types.UPDATE_STATE_COMPLETED and world.versions() == {"B"}


@pytest.mark.slow
def test_a_release_that_begins_in_the_isolation_rolls_back() -> None:
    world = StackWorld(1, nodes=1)
    label(world, isolating_from(1))
    world.release("A")
    world.release("B", worker="crashing")
    assert world.releases[1].state == RELEASE_STATE_ROLLED_BACK and world.versions() == {"A"}
