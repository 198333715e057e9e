"""The advice about services and their updates."""

from pathlib import Path
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import STACK_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.sources_pb2 import Source
from swarm.v1.teams_pb2 import Team

from orchestrator.core.services.update_defaults import effective_update_config
from orchestrator.core.store import Create
from tests.support.simulations.advice.cases import (
    HOSTILE,
    Case,
    advised,
    case,
    cases_of,
    change,
    check,
    follows,
    lose,
    opened,
    start,
    swarm,
    with_volume,
)
from tests.support.simulations.control_plane.actions import exit_with_0, rename
from tests.support.simulations.control_plane.databases import DataWorld, forum
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.releases import ReleaseWorld, routed_spec
from tests.support.simulations.control_plane.specs import image, on_failure
from tests.support.simulations.control_plane.stacks import StackWorld
from tests.support.simulations.control_plane.world import World, pausing, service_spec


def one_on_each_node(world: World, replicas: int = 3) -> str:
    spec = routed_spec(replicas)
    spec.task.placement.max_replicas_per_node = 1
    return start(world, spec)


@case("service:invalid-label", "--label-add", PORT="9100")
def the_port_for_prometheus_is_no_number() -> World:
    world, spec = swarm(), service_spec(1)
    spec.labels["prometheus.port"] = "metrics"
    start(world, spec)
    return world


@case("service:renamed-host", "--constraint-add")
def the_host_in_a_constraint_is_renamed() -> World:
    world, spec = swarm(), service_spec(1)
    spec.task.placement.constraints.append(f"node.hostname=={world.snapshot.nodes['n2'].description.hostname}")
    start(world, spec)
    rename(world, "n2", HOSTILE)
    return world


@case("service:held", "--update-parallelism")
def an_update_waits() -> World:
    world = swarm()
    web = one_on_each_node(world)
    lose(world, "n3").update_service(web, image("better"))
    return world


@case("service:held", "--update-parallelism")
def a_drain_waits() -> World:
    world, spec = swarm(), service_spec(1)
    getattr(spec.mode, "global").SetInParent()
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    start(world, spec)
    lose(world, "n3").set_availability("n2", types.AVAILABILITY_DRAIN)
    return world


@case("service:held", "service stop")
def a_drain_leaves_a_task_running() -> World:
    world = swarm()
    one_on_each_node(world)
    world.set_availability("n2", types.AVAILABILITY_DRAIN)
    return world


@case("service:held", "--rollback-parallelism")
def a_rollback_waits() -> World:
    world = swarm()
    web = one_on_each_node(world)
    world.update_service(web, image("better"))
    world.run(30)
    lose(lose(world, "n2"), "n3").roll_back(web)
    return world


@case("service:out-of-memory", "--limit-memory 64m")
def workers_are_killed_at_their_limit(limit: int = 32 << 20) -> World:
    world, spec = swarm(), service_spec(1)
    spec.task.limits.memory_bytes = limit
    web = start(world, spec)
    (task,) = world.snapshot.tasks.of_service(web)
    change(world, task, status={"memory_kills": {"count": 3, "last_at": timestamp(world.now)}})
    return world


@case("service:out-of-memory", "--reserve-memory", SIZE="64m")
def workers_without_a_limit_are_killed() -> World:
    return workers_are_killed_at_their_limit(0)


@case("service:down", "service restart")
@case("service:down", "service stop")
def a_database_has_exited_with_0(replicas: int = 1) -> World:
    world = swarm()
    return exit_with_0(world, start(world, on_failure(replicas)), 5432)


@case("service:exited", "service restart")
def one_of_two_servers_has_exited_with_0() -> World:
    return a_database_has_exited_with_0(replicas=2)


@case("service:stopped", "service start")
def a_service_is_stopped() -> World:
    world = swarm()
    world.set_stopped(start(world, service_spec(1)), True)
    return world


@case("service:restore-unfinished", "service start")
def a_restore_was_interrupted() -> World:
    world = swarm()
    web = start(world, service_spec(1))
    change(world, world.snapshot.services[web], stopped=True, restore_stop={"volume": "data"})
    return world


@case("service:maintenance", "--no-maintenance")
def a_site_is_in_maintenance() -> World:
    world, spec = swarm(), routed_spec(1)
    spec.maintenance = True
    start(world, spec)
    return world


@case("service:closed-path", "--domain-rm")
def a_guarded_path_is_closed() -> World:
    world, spec = swarm(), routed_spec(1)
    spec.routes.add(domain=spec.routes[0].domain, path="/admin", port=9, maintenance=True, allow=["192.0.2.1"])
    start(world, spec)
    return world


@case("service:no-console", "console enable", NAME="console.test")
def a_route_needs_the_console() -> World:
    world, spec = swarm(proxy={"constraints": ["node.id==n2"]}), routed_spec(1)
    spec.routes[0].login = "@admins"
    start(world, spec)
    return world


@case("service:canary", "service promote")
@case("service:canary", "service rollback")
def a_canary_runs(name: str = "better") -> World:
    world = ReleaseWorld(1)
    world.request(start(world, pausing(service_spec(2))), image(name), canary_tasks=1)
    return world


@case("service:canary-failed", "service rollback")
def a_canary_fails() -> World:
    return a_canary_runs("crashing")


@case("service:update-paused", "service rollback")
@case("service:update-paused", "service update", OPTIONS="--image better")
def an_update_is_paused() -> World:
    world = swarm()
    world.update_service(start(world, pausing(service_spec(2))), image("crashing"))
    return world


@case("service:update-paused", "stack deploy")
def the_update_of_a_stack_is_paused() -> World:
    world, spec = StackWorld(1, safe_updates=False), service_spec(2)
    spec.labels[STACK_LABEL] = "shop"
    world.update_service(start(world, spec, "shop_web"), image("crashing"))
    Path("compose.yaml").write_text("services: {web: {image: better, deploy: {update_config: {monitor: 1s}}}}")
    return world


@pytest.mark.slow
@follows("service:rolled-back")
def test_staying_with_the_version_that_runs_replaces_no_task(finding: str) -> None:
    world = swarm()
    web = start(world, routed_spec(2))
    with opened(world) as terminal:
        terminal.enter("swarmctl service update web")  # pins the image, or else the advice would be a real update
        world.update_service(web, image("crashing"))
        world.run(30)
        tasks = {task.id for task in world.serving(web)}
        with advised(terminal, finding) as advice:
            advice.enter("service update")
        assert {task.id for task in world.serving(web)} == tasks


class Registry(World):
    """It lacks the image `bad`."""

    def report(self, agent, task_id: str, status: types.TaskStatus) -> None:
        if status.state == types.TASK_STATE_REJECTED:
            status.cause = types.TASK_CAUSE_IMAGE_NOT_FOUND
        super().report(agent, task_id, status)


@case("service:crashing", "--image", IMAGE="good")
def an_image_is_misspelled() -> World:
    world = Registry(1)
    start(world, service_spec(1, "bad"))
    return world


@case("service:lacks-tasks", "--image", IMAGE="good")
def an_image_is_misspelled_and_not_retried() -> World:
    world, spec = Registry(1), service_spec(1, "bad")
    spec.task.restart.condition = types.RESTART_CONDITION_NONE
    start(world, spec)
    return world


@case("service:crashing", "service rollback")
@pytest.mark.slow
def a_release_keeps_crashing() -> World:
    world = DataWorld(1)
    world.release_of(forum("A"))
    world.release_of(forum("B", worker="slow"))
    world.run(40)
    return world


@case("service:holds-release", "service stop")
@pytest.mark.slow
def a_job_holds_a_release() -> World:
    world = DataWorld(1)
    world.may_interrupt = True
    world.release_of(forum("A"))
    world.job_seconds = (5000, 5000)
    world.deploy(forum("B"))
    world.run(10)
    world.job_seconds = (1, 1)
    world.deploy(forum("C"))
    return world


@case("service:team-constraint", "--force")
def a_team_gets_a_constraint() -> World:
    world = swarm()
    (task,) = world.serving(start(world, service_spec(1), "shop_web"))
    world._api([Create(Team(id="t", spec={"name": "shop", "constraints": [f"node.id!={task.node_id}"]}))])
    return world


@case("service:waits-for-data", "promote --empty")
def the_node_of_a_volume_is_lost() -> World:
    world, spec = swarm(), with_volume(service_spec(1), "data")
    spec.task.placement.constraints.append("node.hostname == n2")
    start(world, spec)
    return lose(world, "n2")


@case("service:waits-for-data", "promote --empty")
def the_node_of_one_member_is_lost() -> World:
    world = swarm()
    change(world, world.snapshot.nodes["n2"], description={"hostname": HOSTILE})
    start(world, with_volume(service_spec(3), "data-{{.Task.Slot}}"))
    return lose(world, "n2")


@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)


def test_more_parallelism_keeps_safe_updates() -> None:
    world = an_update_waits()
    with opened(world) as terminal:
        before = world.snapshot.services.by_name("web")
        expected = effective_update_config(world.snapshot, before)
        assert (expected.order, expected.failure_action) == (
            types.UPDATE_ORDER_START_FIRST,
            types.FAILURE_ACTION_ROLLBACK,
        )
        with advised(terminal, "service:held") as advice:
            advice.enter("--update-parallelism")
    after, expected.parallelism = world.snapshot.services.by_name("web"), 2
    assert effective_update_config(world.snapshot, after) == expected and after.spec.task == before.spec.task
    assert (after.spec.rollback.order or effective_update_config(world.snapshot, after).order) == expected.order


@pytest.mark.parametrize(
    ("source", "to_correct", "to_keep"),
    [
        ({}, "run `swarmctl stack deploy shop`", "make the same change in the stack's files"),
        ({"images": {}}, "run `swarmctl stack deploy shop`", "make the same change in the stack's files"),
        ({"url": "https://git.test/shop"}, "push,", "push the same change"),
        ({"url": "https://git.test/shop", "paused": True}, "push after `swarmctl source resume shop`", "push the same"),
    ],
)
def test_the_advice_fits_the_stack(source: dict[str, Any], to_correct: str, to_keep: str) -> None:
    world = swarm(safe_updates=False)
    if source:
        world._api([Create(Source(id="s", spec={"name": "shop"} | source))])
    web, db = service_spec(1), with_volume(service_spec(1), "data")
    web.labels[STACK_LABEL] = db.labels[STACK_LABEL] = "shop"
    world.update_service(start(world, web, "shop_web"), image("crashing"))
    db.task.placement.constraints.append("node.hostname==n2")
    start(world, db, "shop_db")
    lose(world, "n2")
    advice = {each.kind: each.advice for each in findings_of(world)}
    assert f"in the stack's files, and {to_correct}" in advice["update-paused"]
    assert f"promote --empty data ({to_keep}" in advice["waits-for-data"]


def test_a_task_has_a_remedy_only_while_it_waits_for_its_data() -> None:
    world = swarm()
    db = start(world, with_volume(service_spec(1), "data"))
    lost = world.serving(db)[0].node_id
    lose(world, lost)
    assert world.tasks(db)[-1].status.HasField("remedy")
    world.heal(lost)
    world.run(10)
    (serving,) = world.serving(db)
    assert not serving.status.HasField("remedy")
