"""What a service should be running does not shrink with its outage."""

import pytest
from swarm.basics.names import UNFINISHED_DEPLOY
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import OUTCOME_CONVERGED, OUTCOME_FAILED, OUTCOME_UNSPECIFIED

from orchestrator.api.health_history import HealthHistory
from orchestrator.api.progress import summarize
from orchestrator.console.health import GOOD, Health
from orchestrator.core.controllers.progress import TaskCounter, measure_rollout
from orchestrator.core.services.changes import create_service, update_service
from orchestrator.core.store import Update, copy_of
from tests.support.simulations.advice.cases import start, swarm
from tests.support.simulations.control_plane.actions import exit_with_0
from tests.support.simulations.control_plane.health import findings_of, metrics_of
from tests.support.simulations.control_plane.specs import on_failure
from tests.support.simulations.control_plane.stacks import StackWorld, shop
from tests.support.simulations.control_plane.world import World, service_spec

EDGE = "node.labels.edge==true"


def everywhere(*constraints: str) -> types.ServiceSpec:
    return types.ServiceSpec(
        mode={"global": {}}, task={"container": {"image": "good"}, "placement": {"constraints": constraints}}
    )


def set_edge(world: World, node_id: str, value: str) -> None:
    node = copy_of(world.snapshot.nodes[node_id])
    node.spec.labels["edge"] = value
    world._api([Update(node)])
    world.run(20)


def constrain(world: World, service_id: str, constraint: str, *, memory: int = 0) -> str:
    """Returns the warnings."""
    service = world.snapshot.services[service_id]
    spec = copy_of(service).spec
    spec.task.placement.constraints[:] = [constraint]
    if memory:
        spec.task.reservations.memory_bytes = memory
    changes, warnings = update_service(world.snapshot, service, spec, service.meta.version, ids=world.new_id)
    world._api(changes)
    world.run(30)
    return "\n".join(warnings)


def shown(world: World) -> list[tuple[str, str]]:
    return [(each.kind, each.severity) for each in findings_of(world) if each.type == "service"]


def outcome(world: World, service_id: str) -> tuple[int, str]:
    found = measure_rollout(world.snapshot, world.snapshot.services[service_id], types.UpdateStatus(), world.now)
    return found.outcome, found.message


def metric(world: World, name: str) -> float:
    lines = metrics_of(world).decode().splitlines()
    return next(float(line.split()[-1]) for line in lines if line.startswith(f"swarm_service_tasks_{name}{{"))


def test_a_server_that_has_exited_with_0_is_down_until_a_user_stops_it() -> None:
    world = swarm()
    db = start(world, on_failure())
    exit_with_0(world, db, 5432)
    assert (shown(world), outcome(world, db)[0]) == ([("down", "critical")], OUTCOME_FAILED)
    assert (metric(world, "expected"), metric(world, "desired")) == (1, 0)
    summary = summarize(TaskCounter(world.snapshot), world.snapshot.services[db])
    assert Health(findings_of(world)).badge(summary).word in ("failing", "lacks tasks")
    history = HealthHistory()
    history.observe(world.snapshot, world.now)
    (point,) = history.response([db], world.now).services[0].points
    assert (point.desired, point.healthy, point.failing) == (1, 0, True)
    world.set_stopped(db, True)
    world.run(5)
    assert (shown(world), metric(world, "expected")) == ([("stopped", "note")], 0)


def test_a_service_that_never_listened_is_meant_to_finish() -> None:
    world = swarm()
    once = start(world, on_failure())
    exit_with_0(world, once)
    assert (shown(world), outcome(world, once)[0], metric(world, "expected")) == ([], OUTCOME_CONVERGED, 0)


def test_a_deployment_says_that_it_leaves_a_server_down() -> None:
    world = StackWorld(1)

    def deploy() -> str:
        stack = shop("A")
        stack.services[-1].task.restart.condition = types.RESTART_CONDITION_ON_FAILURE
        release = world.deploy(stack)
        world.finish()
        return "\n".join(release.warnings)

    deploy()
    exit_with_0(world, world.service("worker").id, 5432)
    assert "starts none: swarmctl service restart shop_worker" in deploy()


def test_a_global_service_is_down_if_its_node_loses_the_label() -> None:
    """Its task is older than its constraint. No update is under way, so the task stops."""
    world = swarm()
    set_edge(world, "n1", "true")
    web = start(world, everywhere())
    assert constrain(world, web, EDGE) == "" and len(world.serving(web)) == 1
    set_edge(world, "n1", "false")
    assert (world.serving(web), shown(world), metric(world, "expected")) == ([], [("down", "critical")], 1)
    assert "no node can run it" in outcome(world, web)[1]
    assert outcome(world, web)[0] != OUTCOME_CONVERGED
    set_edge(world, "n1", "true")
    assert shown(world) == []
    assert Health([]).badge(summarize(TaskCounter(world.snapshot), world.snapshot.services[web])).kind == GOOD


def test_a_new_global_service_may_wait_for_its_first_node() -> None:
    world, spec = swarm(), everywhere(EDGE)
    spec.name = "web"
    changes, (warning,) = create_service(world.snapshot, spec, ids=world.new_id)
    world._api(changes)
    world.run(5)
    assert warning == f'no node meets the constraints of service "web" ({EDGE}), so it gets no task until one does'
    assert (shown(world), metric(world, "expected")) == ([("no-node", "note")], 0)


@pytest.mark.parametrize("way_out", ["label", "rollback", "correction"])
@pytest.mark.parametrize("spec", [everywhere(), service_spec(3)], ids=["global", "replicated"])
def test_an_update_that_fits_no_node_keeps_the_old_tasks(spec: types.ServiceSpec, way_out: str) -> None:
    world = swarm()
    web = start(world, spec)
    old = world.serving(web)
    constrain(world, web, EDGE)
    world.new_leader()
    world.run(30)
    assert world.serving(web) == old and shown(world) == [("stalled", "warning")]
    assert outcome(world, web)[0] == OUTCOME_UNSPECIFIED and "node" in outcome(world, web)[1]
    if way_out == "label":
        set_edge(world, "n2", "true")
    elif way_out == "rollback":
        world.roll_back(web)
    else:
        constrain(world, web, "node.id==n2")
    world.run(60)
    assert {task.node_id for task in world.serving(web)} == ({"n1", "n2", "n3"} if way_out == "rollback" else {"n2"})
    assert not [task for task in world.tasks(web) if task.status.state < types.TASK_STATE_RUNNING], "none stays pending"
    assert shown(world) == []


def test_a_global_service_keeps_its_old_tasks_if_the_new_node_has_no_room() -> None:
    world = swarm()
    web = start(world, everywhere("node.id==n1"))
    old = world.serving(web)
    constrain(world, web, "node.id==n2", memory=1 << 40)
    assert world.serving(web) == old and shown(world) == [("stalled", "warning")]
    constrain(world, web, "node.id==n2", memory=1 << 24)
    assert [task.node_id for task in world.serving(web)] == ["n2"] and outcome(world, web)[0] == OUTCOME_CONVERGED


def test_a_kept_task_still_leaves_a_drained_node() -> None:
    world = swarm()
    web = start(world, everywhere())
    assert "its old tasks continue" in constrain(world, web, EDGE)
    world.set_availability("n1", types.AVAILABILITY_DRAIN)
    world.run(30)
    assert {task.node_id for task in world.serving(web)} == {"n2", "n3"}


def test_the_tasks_stop_for_a_handover() -> None:
    world = swarm()
    web = start(world, everywhere())
    assert constrain(world, web, UNFINISHED_DEPLOY) == "" and world.serving(web) == []
