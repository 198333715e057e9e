"""Updates and releases whose new tasks crash after their monitor period."""

from typing import Any

import pytest
from swarm.specs.services import new_spec
from swarm.specs.syntax.setting import SettingContext
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.queries.update_status import IN_PROGRESS
from orchestrator.core.services.watching import WATCH_PERIOD
from tests.support.simulations.control_plane.reports import COMPLETED
from tests.support.simulations.control_plane.stacks import StackWorld, shop
from tests.support.simulations.control_plane.world import Agent, World

HEALTHY = types.TaskStatus(health=types.HEALTH_STATE_HEALTHY)


class Workers(World):
    """One service. The image `late` crashes after 20 s. Running tasks report `evidence`."""

    def __init__(self, flags: dict[str, Any], evidence: types.TaskStatus | None = None) -> None:
        self.evidence = evidence or types.TaskStatus()
        super().__init__(1, nodes=2)
        self.crashing_images["late"] = 20.0
        self.id = self.create_service("worker", new_spec("good", (), {"replicas": "3", **flags}, SettingContext()))
        self.run(20)
        self.old = {task.id for task in self.serving(self.id)}

    @property
    def status(self) -> types.UpdateStatus:
        return self.snapshot.services[self.id].update_status

    def report(self, agent: Agent, task_id: str, status: types.TaskStatus) -> None:
        if status.state == types.TASK_STATE_RUNNING:
            status.MergeFrom(self.evidence)
        super().report(agent, task_id, status)

    def begin(self, image: str) -> None:
        self.update_service(self.id, lambda spec: setattr(spec.task.container, "image", image))
        self.run(1)

    def update(self, image: str) -> int:
        """Returns the seconds until the update, or its rollback, has ended."""
        self.begin(image)
        for seconds in range(1, 200):
            if self.status.state not in IN_PROGRESS:
                return seconds
            self.run(1)
        raise AssertionError("the update does not end")

    def survivors(self) -> int:
        return len(self.old & {task.id for task in self.serving(self.id)})


def test_a_crash_after_the_monitor_period_fails_an_update_that_still_runs() -> None:
    world = Workers({"update-delay": "15s", "update-monitor": "1s", "update-failure-action": "pause"})
    world.update("late")
    assert world.status.state == types.UPDATE_STATE_PAUSED and world.survivors() == 1


@pytest.mark.parametrize(
    ("replicas", "order", "survivors"), [(3, "stop-first", 2), (1, "stop-first", 0), (1, "start-first", 1)]
)
def test_a_worker_that_crashes_late_is_rolled_back(replicas: int, order: str, survivors: int) -> None:
    world = Workers({"replicas": str(replicas), "update-order": order, "update-failure-action": "rollback"})
    assert world.update("late") < 20 + WATCH_PERIOD, "a rollback is not watched"
    assert world.status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED and world.survivors() == survivors


def test_a_good_worker_is_watched_once_and_the_command_says_why() -> None:
    world = Workers({})
    assert WATCH_PERIOD < world.update("better") < 2 * WATCH_PERIOD
    assert world.status.state == types.UPDATE_STATE_COMPLETED
    world.begin("best")
    world.run(10)
    progress = measure_rollout(world.snapshot, world.snapshot.services[world.id], types.UpdateStatus(), world.now)
    assert "neither a port nor a health check" in progress.message


@pytest.mark.parametrize(
    "options",
    [
        {"flags": {"update-monitor": "5s"}},
        {"flags": {"publish": ["80"]}},
        {"flags": {}, "evidence": HEALTHY},
        {"flags": {}, "evidence": types.TaskStatus(open_ports=[8000])},
    ],
)
def test_other_updates_get_no_slower(options: dict[str, Any]) -> None:
    assert Workers(**options).update("better") < WATCH_PERIOD


def test_the_watch_does_not_hold_up_a_fix() -> None:
    world = Workers({"update-failure-action": "continue"})
    world.update("bad")
    for task in world.serving(world.id):
        world.container_ends(world.agents[task.node_id], task.id)
    world.update_service(world.id, lambda spec: spec.ClearField("update"))
    world.run(5)
    assert not world.serving(world.id)
    world.begin("better")
    world.run(20)
    assert len(world.serving(world.id)) == 3


def test_a_worker_that_exits_regularly_passes() -> None:
    world = Workers({"replicas": "1"})
    world.begin("better")
    for _ in range(2):
        world.run(15)
        (task,) = world.serving(world.id)
        world.job_completes(world.agents[task.node_id], task)
    assert world.status.state == types.UPDATE_STATE_COMPLETED


def test_an_update_does_not_wait_its_delay_after_the_last_slot() -> None:
    assert 40 < Workers({"replicas": "2", "update-delay": "40s"}, evidence=HEALTHY).update("better") < 80


def test_a_crash_after_its_own_update_fails_a_release_that_waits_for_another_service() -> None:
    world = StackWorld(1)
    world.crashing_images["late"] = 20.0
    world.release("A")
    stack = shop("B", worker="late")
    stack.services[1].update.monitor.seconds = 30
    stack.services[2].update.monitor.seconds = 5
    submitted = world.deploy(stack)
    world.finish()
    release = world.snapshot.releases[submitted.id]
    assert release.state == stacks.RELEASE_STATE_ROLLED_BACK and "shop_worker crashed after its update" in release.error
    assert world.versions() == {"A"}


def test_a_server_that_exits_with_0_fails_its_update_at_the_first_replica() -> None:
    stops = {"update-order": "stop-first", "update-failure-action": "pause"}
    world = Workers({"restart-condition": "on-failure", "publish": ["80:80"], **stops})
    world.crashing_images["quits"] = 1.0
    world.container_ends = lambda agent, task_id: world._end(agent, task_id, COMPLETED)
    world.update("quits")
    assert world.status.state == types.UPDATE_STATE_PAUSED and world.survivors() == 2
