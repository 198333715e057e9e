"""A rollback goes out and ends while a host is down. It needs only that some replica keeps serving, or that none does."""

import pytest
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import OUTCOME_CONVERGED, OUTCOME_UNSPECIFIED

from orchestrator.core.controllers.progress import RolloutProgress, measure_rollout
from orchestrator.core.store import copy_of
from orchestrator.core.store.states import is_serving
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.pods import PodWorld, pod
from tests.support.simulations.control_plane.stacks import version_of

STOP_FIRST, START_FIRST = types.UPDATE_ORDER_STOP_FIRST, types.UPDATE_ORDER_START_FIRST
SHAPES = ["stop-first", "start-first", "volumes", "ordered", "global", "pod", "sidecar"]


class Outage(PodWorld):
    """The service `web` has one replica on each node. Version B has replaced version A."""

    def __init__(self, shape: str, nodes: int = 3) -> None:
        super().__init__(1, nodes=nodes)
        self.shape, self.size = shape, nodes
        self.changed = "proxy" if shape == "sidecar" else "web"
        for version in "AB":
            self.deploy(self.stack(version))
            self.finish()

    def stack(self, version: str) -> Stack:
        versions = {"pod": (version, version), "sidecar": ("A", version)}.get(self.shape, (version,))
        order = START_FIRST if self.shape == "start-first" else STOP_FIRST
        stack = pod(*versions, replicas=0 if self.shape == "global" else self.size, order=order)
        web = stack.services[0]
        web.ordered = self.shape == "ordered"
        if self.shape != "global":
            web.task.placement.max_replicas_per_node = 1
        if self.shape in ("volumes", "ordered", "global"):
            source = "shop_data" if self.shape == "global" else "shop_data-{{.Task.Slot}}"
            web.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source=source, target="/data")
        return stack

    def lose(self, node_id: str) -> None:
        self.crash(node_id)
        self.run(30)

    def served(self) -> list[str]:
        """The version of each task of the changed service that clients reach."""
        tasks = self.tasks(self.service(self.changed).id)
        reached = [task for task in tasks if is_serving(task) and self.agents[task.node_id].reachable]
        return [version_of(self.snapshot.revisions[task.revision_id].spec) for task in reached]

    def run_without_outage(self, seconds: int) -> None:
        for _ in range(seconds * 20):
            self.run(0.05)
            assert self.served()

    def progress(self) -> RolloutProgress:
        """As `service rollback` shows it."""
        before = types.UpdateStatus(state=types.UPDATE_STATE_ROLLBACK_STARTED)
        return measure_rollout(self.snapshot, self.service(self.changed), before, self.now)


@pytest.mark.parametrize("shape", SHAPES)
def test_the_rollback_of_a_stack_ends_while_a_host_is_down(shape: str) -> None:
    world = Outage(shape)
    world.lose("n2")
    world.roll_back_stack()
    world.run_without_outage(40)
    assert world.served() == ["A", "A"] and world.releases[-1].state == stacks.RELEASE_STATE_SERVED
    assert shape == "global" or any("does not run yet" in each for each in world.releases[-1].warnings)
    world.heal("n2")
    world.run(30)
    assert world.served() == ["A", "A", "A"]


@pytest.mark.parametrize("shape", ["stop-first", "sidecar"])
def test_the_rollback_of_a_service_names_the_replica_that_is_missing(shape: str) -> None:
    world = Outage(shape)
    world.lose("n1")
    world.roll_back(world.service(world.changed).id)
    world.run_without_outage(30)
    progress = world.progress()
    assert world.served() == ["A", "A"] and progress.outcome == OUTCOME_CONVERGED
    assert "rolled back: shop_web." in progress.message and "does not run yet: no suitable node" in progress.message
    assert "lacks-tasks" in {each.kind for each in findings_of(world)}


@pytest.mark.slow
def test_an_automatic_rollback_ends_while_a_host_is_down() -> None:
    world = Outage("stop-first", nodes=4)
    stack = world.stack("C")
    stack.services[0].update.monitor.FromSeconds(120)
    failed = world.deploy(stack)
    world.run(20)
    world.lose("n4")
    assert world.served() == ["C", "C", "C"]
    task = world.serving(world.service("web").id)[0]
    world.container_ends(world.agents[task.node_id], task.id)
    world.run_without_outage(40)
    assert world.served() == ["B", "B", "B"] and world.snapshot.releases.get(failed.id).undone_by
    assert world.releases[-1].state == stacks.RELEASE_STATE_SERVED


def test_a_rollback_keeps_the_last_replica_until_the_user_accepts_the_downtime() -> None:
    world = Outage("stop-first", nodes=2)
    world.lose("n2")
    world.roll_back_stack()
    world.run_without_outage(20)
    progress = world.progress()
    assert world.served() == ["B"] and progress.outcome == OUTCOME_UNSPECIFIED
    assert "the rollback does not stop" in progress.message and "--rollback-parallelism 2 shop_web" in progress.message
    world.update_service(world.service("web").id, lambda spec: setattr(spec.rollback, "parallelism", 2))
    world.finish()
    assert world.served() == ["A"]


def test_a_rollback_goes_out_if_no_replica_serves() -> None:
    world = Outage("stop-first", nodes=2)
    world.lose("n2")
    (task,) = world.serving(world.service("web").id)
    status = copy_of(task).status
    status.health, status.cause = types.HEALTH_STATE_UNHEALTHY, types.TASK_CAUSE_NOT_READY
    world.report(world.agents["n1"], task.id, status)
    world.roll_back_stack()
    world.finish()
    assert world.served() == ["A"]


def test_a_rollback_does_not_end_while_no_replica_can_run() -> None:
    world = Outage("stop-first", nodes=1)
    world.lose("n1")
    world.roll_back_stack()
    world.run(30)
    assert world.progress().outcome == OUTCOME_UNSPECIFIED
    assert world.service("web").update_status.state == types.UPDATE_STATE_ROLLBACK_STARTED


@pytest.mark.slow
@pytest.mark.parametrize(("replicas", "serves"), [(4, True), (5, False)])
def test_a_release_ends_without_the_replica_of_a_lost_host_but_waits_for_a_new_one(replicas, serves) -> None:
    world = Outage("stop-first", nodes=4)
    world.lose("n2")
    stack = world.stack("C")
    stack.services[0].update.parallelism, stack.services[0].mode.replicated.replicas = replicas - 2, replicas
    world.deploy(stack)
    world.run_without_outage(40)
    assert world.served() == ["C"] * 3 and (world.releases[-1].state == stacks.RELEASE_STATE_SERVED) == serves
    assert "lacks-tasks" in {each.kind for each in findings_of(world)}


def test_a_deployment_waits_for_a_missing_replica_and_a_rollback_still_goes_out() -> None:
    world = Outage("stop-first")
    world.lose("n2")
    world.deploy(world.stack("C"))
    world.run_without_outage(40)
    assert world.served() == ["B", "B"] and world.releases[-1].state == stacks.RELEASE_STATE_UPDATING
    assert any("--update-parallelism 2 shop_web" in each.advice for each in findings_of(world))
    world.roll_back_stack()
    world.run_without_outage(40)
    assert world.served() == ["B", "B"] and world.releases[-1].state == stacks.RELEASE_STATE_SERVED
