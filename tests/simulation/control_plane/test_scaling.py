"""The rule of autoscaling under seeded loads, with the real controllers, pods and releases."""

import math
from collections.abc import Callable, Iterable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.specs.scheduling.modes import current_replicas
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.inside_pb2 import LookRequest, LookResponse, TaskUsage

from orchestrator.core.controllers.scaling import INTERVAL, SCALE_DOWN_WINDOW
from orchestrator.core.services.changes import update_service
from orchestrator.manager.autoscaler import Autoscaler
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_outcome
from tests.support.simulations.control_plane.meters import MeteredAutoscaler, Meters
from tests.support.simulations.control_plane.pods import deployed, pod, release

TARGET = 0.5  # CPUs of one task
REQUESTS = 50  # a second for one task


def shop(version: str = "A", *, by: str = "cpu", lowest: int = 2, highest: int = 12, proxy: str = "good") -> Stack:
    stack = pod(version, version, replicas=lowest, proxy=proxy)
    web = stack.services[0]
    web.autoscale.max_replicas = highest
    if by == "cpu":
        web.autoscale.nano_cpus = int(TARGET * 1e9)
    else:
        web.autoscale.requests = REQUESTS
        web.routes.add(domain="shop.test", port=80)
    return stack


class Scaled:
    """Runs the leader's autoscaler. A load is given as the number of tasks that it needs."""

    def __init__(self, stack: Stack, seed: int = 1) -> None:
        self.world, self.meters = deployed(stack, seed), Meters()
        self.world.leader.meters = self.meters
        self.new_leader()

    def new_leader(self) -> None:
        self.world.new_leader()
        self.world.run(1)  # so each step of `run` ends just after a look

    @property
    def count(self) -> int:
        return current_replicas(self.world.service("web"))

    def run(self, seconds: float, load: Callable[[], float]) -> list[int]:
        """The count after each look."""
        counts = []
        for _ in range(round(seconds / INTERVAL)):
            self.meters.load = load()
            self.world.run(INTERVAL)
            counts.append(self.count)
        return counts

    def noisy(self, load: float) -> Callable[[], float]:
        return lambda: load * self.world.rng.uniform(0.93, 1.07)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("by", ["cpu", "requests"])
def test_the_replicas_follow_a_tripled_load_in_a_minute_without_swinging(seed: int, by: str) -> None:
    scaled = Scaled(shop(by=by), seed)
    scaled.meters.start_cost = 3.0
    base = scaled.world.rng.uniform(1.5, 2.0)
    assert set(scaled.run(60, scaled.noisy(base))) == {2}
    counts = scaled.run(2 * SCALE_DOWN_WINDOW, scaled.noisy(3 * base))
    assert counts[round(60 / INTERVAL) - 1] >= 3 * base / 1.15
    assert counts == sorted(counts) and counts[-1] <= math.ceil(3 * base * 1.07) + 1
    assert scaled.world.pods() == [("A", "A")] * counts[-1]

    falling = scaled.run(SCALE_DOWN_WINDOW + 60, scaled.noisy(0.2))
    assert set(falling[: round(SCALE_DOWN_WINDOW / INTERVAL) // 2]) == {counts[-1]}
    assert falling == sorted(falling, reverse=True) and falling[-1] == 2
    scaled.world.settle()
    assert len(scaled.world.pods()) == 2


def test_one_spike_adds_nothing_and_the_maximum_holds() -> None:
    scaled = Scaled(shop(highest=4))
    assert scaled.run(60, iter([1, 1, 1, 50, 1, 1]).__next__) == [2] * 6
    assert scaled.run(60, lambda: 50)[-1] == 4


@pytest.mark.slow
@pytest.mark.parametrize("silent", [0.3, 1.0])
@pytest.mark.parametrize("by", ["cpu", "requests"])
def test_missing_figures_never_shrink_a_service(silent: float, by: str) -> None:
    scaled = Scaled(shop(by=by))
    scaled.run(60, lambda: 6)
    scaled.meters.silent = silent
    assert set(scaled.run(SCALE_DOWN_WINDOW + 60, lambda: 0)) == {6}
    scaled.meters.silent = 0
    assert scaled.run(SCALE_DOWN_WINDOW + 20, lambda: 0)[-1] == 2


def test_a_new_leader_waits_before_it_shrinks() -> None:
    scaled = Scaled(shop())
    scaled.run(60, lambda: 5)
    scaled.new_leader()
    assert set(scaled.run(SCALE_DOWN_WINDOW, lambda: 0)) == {5}
    assert scaled.run(30, lambda: 0)[-1] == 2


@pytest.mark.slow
def test_deployments_and_rollbacks_keep_the_count() -> None:
    scaled = Scaled(shop())
    world = scaled.world
    scaled.run(60, lambda: 5)
    release(world, shop("B"))
    assert world.pods() == [("B", "B")] * 5
    release(world, shop("C", proxy="bad"), stacks.RELEASE_STATE_ROLLED_BACK)
    assert world.pods() == [("B", "B")] * 5
    world.roll_back_stack(1)
    world.finish()
    assert world.pods() == [("A", "A")] * 5
    release(world, shop(highest=3))
    release(world, shop())
    assert len(world.pods()) == 3


def test_turning_it_on_takes_no_replica_and_turning_it_off_returns_to_the_spec() -> None:
    scaled = Scaled(pod("A", "A", replicas=5))
    release(scaled.world, shop())
    assert set(scaled.run(SCALE_DOWN_WINDOW, lambda: 0)) == {5}
    release(scaled.world, pod("A", "A", replicas=2))
    assert len(scaled.world.pods()) == 2 and not scaled.world.service("web").HasField("scaling")


@pytest.mark.slow
def test_the_count_stays_during_an_update() -> None:
    scaled = Scaled(shop())
    world = scaled.world
    world.deploy(shop("B", proxy="slow"))
    assert scaled.run(30, lambda: 8) == [2] * 3
    assert world.service("web").update_status.state == types.UPDATE_STATE_UPDATING
    world.finish()
    assert scaled.run(60, lambda: 8)[-1] == 8


def crowded(version: str, *, gibibytes: int = 2, job: str = "") -> Stack:
    """The four nodes have room for eight replicas. `job` is the constraint of a migration that needs room too."""
    stack = shop(version)
    web = stack.services[0]
    web.task.reservations.memory_bytes = gibibytes << 30
    if job:
        migrate = types.ServiceSpec(name="shop_migrate", labels=web.labels, task=web.task)
        migrate.mode.replicated_job.total_completions = 1
        migrate.task.placement.constraints.append(job)
        web.depends_on.add(service=migrate.name, condition=types.DEPENDENCY_CONDITION_COMPLETED)
        stack.services.insert(0, migrate)
    return stack


@pytest.mark.parametrize(
    ("new", "fewest"),
    [(crowded("B"), 8), (crowded("B", job="node.role==worker"), 7), (crowded("B", gibibytes=3), 4)],
    ids=["same size", "migration", "larger"],
)
@pytest.mark.slow
def test_a_peak_that_fills_the_nodes_blocks_no_release(new: Stack, fewest: int) -> None:
    scaled = Scaled(crowded("A"))
    assert scaled.run(60, lambda: 12)[-1] == 12 and len(scaled.world.pods()) == 8
    scaled.world.deploy(new)
    counts: list[int] = []
    while len(counts) < 30 and not has_outcome(scaled.world.releases[-1]):
        counts += scaled.run(INTERVAL, lambda: 12)
    counts += scaled.run(40, lambda: 12)
    assert scaled.world.releases[-1].state == stacks.RELEASE_STATE_SERVED
    assert set(scaled.world.pods()) == {("B", "B")} and (min(counts), counts[-1]) == (fewest, 12)


@pytest.mark.slow
def test_no_replica_stops_for_a_task_that_would_not_fit_anyway() -> None:
    scaled = Scaled(crowded("A"))
    scaled.run(60, lambda: 12)
    scaled.world.deploy(crowded("B", job="node.labels.zone==none"))
    assert min(scaled.run(60, lambda: 12)) == 8 == len(scaled.world.pods())


@pytest.mark.parametrize(("limit", "target", "warns"), [(0.5, 0.8, True), (0, 70, True), (1, 0.8, False)])
def test_a_target_that_no_task_can_reach_gets_a_warning(limit: float, target: float, warns: bool) -> None:
    world, spec = deployed(shop(), 1), shop().services[0]
    spec.task.limits.nano_cpus, spec.autoscale.nano_cpus = int(limit * 1e9), int(target * 1e9)
    old = world.service("web")
    warnings = update_service(world.snapshot, old, spec, old.meta.version, ids=world.new_id).warnings
    assert any("never scales up" in each for each in warnings) == warns


def test_only_the_node_of_a_task_says_what_it_uses(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each node reports that its own tasks are idle, and that all others are overloaded."""
    scaled = Scaled(shop())
    world = scaled.world

    async def read(_: object, asked: Iterable[tuple[types.Node, LookRequest]], timeout: float) -> Any:
        def usage(node: types.Node) -> Iterator[TaskUsage]:
            for task in world.snapshot.tasks:
                yield TaskUsage(task_id=task.id, at=world.now, cpu_seconds=9 * world.now * (task.node_id != node.id))

        return [(node, LookResponse(tasks=usage(node))) for node, _ in asked], []

    monkeypatch.setattr(MeteredAutoscaler, "_cpu", Autoscaler._cpu)
    monkeypatch.setattr(
        MeteredAutoscaler, "agents", property(lambda _: SimpleNamespace(read=read), lambda *_: None), False
    )
    world.run(10 * INTERVAL)
    assert current_replicas(world.snapshot.services.by_name("shop_web")) == 2
