"""Alerts with `fails_release` judge releases and canaries, with the real controllers and the real judge."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
from swarm.basics.clock import seconds_of
from swarm.basics.errors import Unavailable
from swarm.basics.names import PROMETHEUS_SERVICE
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import OUTCOME_CONVERGED, OUTCOME_ROLLED_BACK

from orchestrator.core.controllers.progress import measure_canary, measure_rollout
from orchestrator.core.controllers.scaling import may_scale
from orchestrator.core.store import Update, copy_of
from orchestrator.core.store.states import is_ended, is_serving
from orchestrator.stacks.model import Stack
from tests.support.simulations.control_plane.specs import image
from tests.support.simulations.control_plane.stacks import OWN, StackWorld, version_of
from tests.support.simulations.control_plane.world import service_spec

DURATION = 60  # seconds
SECOND_SCRAPE = 45  # seconds after a task's start


def shop(version: str, worker: str = "good") -> Stack:
    """It has no domain. The alert belongs to the service that does not change."""
    stack = Stack("shop")
    for name, own_image, own_version in (("queue", "good", "A"), ("worker", worker, version)):
        spec = types.ServiceSpec(name=f"shop_{name}", labels={**OWN, "prometheus.port": "9100"})
        spec.mode.replicated.replicas = 2
        spec.task.container.image, spec.task.container.env[:] = own_image, [f"VERSION={own_version}"]
        spec.update.failure_action = types.FAILURE_ACTION_ROLLBACK
        stack.services.append(spec)
    stack.services[0].alerts.add(name="JobsFail", expr="failed > 0", duration={"seconds": DURATION}, fails_release=True)
    return stack


class Watched(StackWorld):
    """Its Prometheus says that the expression holds while a task with the image `failing` runs."""

    def __init__(self, *, is_monitored: bool = True) -> None:
        super().__init__(1)
        self.holds: Callable[[float], bool] = self._fails_jobs
        self.answers, self.scrapes, self.metrics = True, True, ["failed"]
        self.leader.find_prometheus = lambda snapshot: self._ask
        self.new_leader()
        if is_monitored:
            self.create_service(PROMETHEUS_SERVICE, service_spec(1))
        self.released(shop("A"))
        self.run(100)

    def released(self, stack: Stack) -> stacks.Release:
        id_ = self.deploy(stack).id
        self.finish()
        return next(each for each in self.releases if each.id == id_)

    def _fails_jobs(self, at: float) -> bool:
        failing = (task for task in self.snapshot.tasks if self.image_of(task) == "failing" and not is_ended(task))
        return any(seconds_of(task.meta.created_at) < at for task in failing)

    async def _ask(self, path: str, asked: dict[str, Any]) -> Any:
        await asyncio.sleep(0.1)
        if not self.answers:
            raise Unavailable("away")
        if path == "query":
            return {"result": [{"metric": {"__name__": name, "service": "shop_worker"}} for name in self.metrics]}
        times = range(asked["start"], asked["end"] + 1, asked["step"])
        if "task_id" not in asked["query"]:
            return {"result": [{"metric": {}, "values": [(at, int(self.holds(at))) for at in times]}]}
        series = {
            task.id: [(at, 2) for at in times if at >= seconds_of(task.meta.created_at) + SECOND_SCRAPE]
            for task in self.snapshot.tasks
            if self.scrapes and task.id in asked["query"]
        }
        return {"result": [{"metric": {"task_id": id_}, "values": values} for id_, values in series.items() if values]}


def test_a_good_release_waits_for_two_scrapes_and_the_duration() -> None:
    world = Watched()
    world.deploy(shop("B"))
    world.run(SECOND_SCRAPE + DURATION)
    progress = measure_rollout(world.snapshot, world.service("worker"), types.UpdateStatus(), world.now)
    assert not progress.outcome and "watching JobsFail until Prometheus has scraped" in progress.message
    world.run(75)
    assert world.releases[-1].state == stacks.RELEASE_STATE_SERVED and not world.releases[-1].warnings


@pytest.mark.parametrize("changes_leader", [False, True])
def test_a_version_that_fails_its_jobs_is_rolled_back(changes_leader: bool) -> None:
    world = Watched()
    world.deploy(shop("B", "failing"))
    world.run(70)
    if changes_leader:
        world.new_leader()
    world.finish()
    worker = world.service("worker")
    assert (version_of(worker.spec), worker.update_status.reason) == ("A", "alert JobsFail of shop_queue fired")
    assert worker.update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED


@pytest.mark.parametrize(("version", "is_served"), [("B", False), ("C", True)])
def test_an_alert_that_still_fires_judges_only_the_version_that_set_it_off(version: str, is_served: bool) -> None:
    world = Watched()
    began = world.now
    world.holds = lambda at: at > began + 20
    world.released(shop("B"))
    world.run(20)
    assert version_of(world.service("worker").spec) == "A"
    assert (world.released(shop(version)).state == stacks.RELEASE_STATE_SERVED) == is_served


def test_a_repair_that_has_failed_for_another_reason_can_be_retried() -> None:
    world = Watched()
    world.holds = lambda at: True
    world.deploy(shop("B"))
    world.run(2)
    worker = world.service("worker")
    task = next(each for each in world.snapshot.tasks.of_revision(worker.revision_id) if each.node_id)
    world.container_ends(world.agents[task.node_id], task.id)
    world.finish()
    assert version_of(world.service("worker").spec) == "A"
    assert world.released(shop("B")).state == stacks.RELEASE_STATE_SERVED


def test_a_service_can_grow_while_its_update_is_only_watched() -> None:
    world, stack = Watched(), shop("B")
    stack.services[1].autoscale.CopyFrom(types.Autoscale(max_replicas=5, expr="max(jobs)", target=10))
    world.deploy(stack)
    world.run(1)
    assert not may_scale(world.snapshot, world.service("worker"))
    world.run(SECOND_SCRAPE)
    grown = copy_of(world.service("worker"))
    assert may_scale(world.snapshot, grown)
    grown.scaling.replicas = 4
    world.commit("autoscaler", [Update(grown)])
    world.finish()
    assert world.releases[-1].state == stacks.RELEASE_STATE_SERVED and not world.releases[-1].warnings
    assert sum(map(is_serving, world.snapshot.tasks.of_revision(grown.revision_id))) == 4


@pytest.mark.parametrize(("start", "end"), [(0, SECOND_SCRAPE + 30), (90, 130)])
def test_a_gap_after_the_start_or_a_short_burst_fails_nothing(start: float, end: float) -> None:
    world = Watched()
    began = world.now
    world.holds = lambda at: began + start < at < began + end
    release = world.released(shop("B"))
    assert release.state == stacks.RELEASE_STATE_SERVED and not release.warnings


def test_an_expression_that_begins_to_hold_late_extends_the_watch() -> None:
    world = Watched()
    began = world.now
    world.holds = lambda at: at > began + SECOND_SCRAPE + DURATION - 10
    assert world.released(shop("B")).state != stacks.RELEASE_STATE_SERVED


@pytest.mark.parametrize(
    ("state", "reason"),
    [
        ({"holds": lambda at: True}, "alert JobsFail of shop_queue was already firing before the deployment"),
        ({"answers": False}, "Prometheus did not answer"),
        ({"scrapes": False}, "Prometheus has not scraped all new tasks"),
        ({"metrics": [], "holds": lambda at: False}, "alert JobsFail of shop_queue lacks the metric failed"),
    ],
)
def test_a_release_that_cannot_be_judged_passes_and_says_so(state: dict[str, Any], reason: str) -> None:
    world = Watched()
    vars(world).update(state)
    release = world.released(shop("B", "failing"))
    assert release.state == stacks.RELEASE_STATE_SERVED
    assert list(release.warnings) == [f"the change to shop_worker was not checked against alerts: {reason}"]
    later = shop("B", "failing")
    later.services[0].alerts[0].summary = "Jobs fail."
    assert not world.released(later).warnings


def test_without_monitoring_a_release_does_not_wait() -> None:
    world = Watched(is_monitored=False)
    world.deploy(shop("B"))
    world.run(SECOND_SCRAPE)
    assert list(world.releases[-1].warnings) == [
        "the change to shop_worker was not checked against alerts: monitoring is off"
    ]


def test_a_changed_condition_replaces_no_task() -> None:
    world, changed = Watched(), shop("A")
    tasks, changed.services[0].alerts[0].expr = world.task_ids("queue"), "failed > 5"
    world.deploy(changed)
    world.run(10)
    assert world.releases[-1].state == stacks.RELEASE_STATE_SERVED and world.task_ids("queue") == tasks


@pytest.mark.parametrize(("name", "outcome"), [("better", OUTCOME_CONVERGED), ("failing", OUTCOME_ROLLED_BACK)])
def test_a_canary_is_watched(name: str, outcome: int) -> None:
    world = Watched()
    world.request(world.service("worker").id, image(name), canary_tasks=1)
    world.run(60)
    progress = measure_canary(world.snapshot, world.service("worker"), world.now)
    assert not progress.outcome and "watching JobsFail" in progress.message
    world.run(90)
    assert measure_canary(world.snapshot, world.service("worker"), world.now).outcome == outcome


def test_a_service_may_be_removed_while_prometheus_answers() -> None:
    world, answers = Watched(), asyncio.Event()

    async def ask_slowly(path: str, asked: dict[str, Any]) -> Any:
        await answers.wait()
        return await world._ask(path, asked)

    world.leader.find_prometheus = lambda snapshot: ask_slowly
    world.new_leader()
    worker_id = world.service("worker").id
    world.update_service(worker_id, lambda spec: spec.task.container.env.append("NEW=1"))
    world.run(20)
    world.remove_service(worker_id)
    world.run(60)
    assert not list(world.snapshot.revisions.of_service(worker_id))
    answers.set()
    world.run(20)  # fails if the judge has crashed
    assert worker_id not in world.snapshot.services
