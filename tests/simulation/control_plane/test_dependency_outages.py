"""Crashes during an outage of a dependency are an effect of that outage, and no fault of the release."""

import pytest
from swarm.basics.clock import seconds_of
from swarm.v1.overview_pb2 import Finding

from orchestrator.stacks.states import has_served
from orchestrator.wording.findings import group_by_cause
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.stacks import StackWorld, shop


class Queue(StackWorld):
    """Release 2 has converged. Its `worker` on n2 depends on `redis` on n1, and exits soon if that is gone."""

    def __init__(self, *, depends: bool = True) -> None:
        super().__init__(1, nodes=2)
        self.requests, self.has_bug, self.is_redis_gone = 0, False, False
        for version in "AB":
            stack = shop(version, redis="good")
            *_, worker, redis = stack.services
            del stack.services[:2], worker.depends_on[:], redis.depends_on[:]
            worker.task.placement.constraints.append("node.hostname==n2")
            redis.task.placement.constraints.append("node.hostname==n1")
            if depends:
                worker.depends_on.add(service="shop_redis")
            self.deploy(stack)
            self.finish()
        self._crash_worker()
        self.run(100)

    def _crash_worker(self) -> None:
        self.after(0.5, self._crash_worker)
        for task in self.serving(self.service("worker").id) if self.has_bug or self.is_redis_gone else ():
            self.container_ends(self.agents["n2"], task.id)

    def lose_redis(self, how: str = "crash") -> None:
        getattr(self, how)("n1")
        self.is_redis_gone = True

    def restore_redis(self) -> None:
        self.heal("n1")
        self.run(3)
        self.is_redis_gone = False

    def crashing(self) -> Finding | None:
        return next((each for each in findings_of(self) if each.kind == "crashing"), None)

    def problems(self) -> list[str]:
        return sorted(cause.name for cause, _ in group_by_cause(findings_of(self)) if not cause.note)


@pytest.mark.parametrize("how", ["crash", "cut"])
def test_a_dead_host_is_not_blamed_on_the_release(how: str) -> None:
    world = Queue()
    for _ in range(2):
        lost_at = world.now
        world.lose_redis(how)
        world.run(20)
        found = world.crashing()
        assert world.problems() == ["n1"] and has_served(world.releases[1])
        assert found.problem.startswith("keeps failing while service shop_redis is down: ")
        assert "roll" not in found.advice and seconds_of(found.since) >= lost_at
        world.restore_redis()
        for _ in range(14):
            world.run(5)
            assert has_served(world.releases[1])
            if found := world.crashing():
                assert found.problem.startswith("failed while service shop_redis was down, and ")
                assert "roll" not in found.advice and found.note == ("runs again" in found.problem)
        world.run(60)
        assert not findings_of(world)


def test_a_release_is_cleared_when_the_outage_is_noticed_late() -> None:
    world = Queue()
    world.is_redis_gone = True
    world.run(12)
    assert world.releases[1].is_crashing
    world.lose_redis()
    world.run(6)
    assert has_served(world.releases[1]) and world.problems() == ["n1"]


def test_crashes_that_continue_after_the_outage_fail_the_release() -> None:
    world = Queue()
    world.lose_redis()
    world.run(20)
    world.restore_redis()
    world.has_bug = True
    world.run(110)
    assert world.releases[1].is_crashing and "swarmctl service rollback shop_worker" in world.crashing().advice


@pytest.mark.parametrize("is_release_young", [True, False])
def test_crashes_from_before_the_outage_stay_a_problem_of_their_own(is_release_young: bool) -> None:
    world = Queue()
    world.run(0 if is_release_young else 600)
    world.has_bug = True
    world.run(60)
    world.lose_redis()
    world.run(400)  # the history now has only tasks that crashed during the outage
    assert world.problems() == ["n1", "shop_worker"] and world.releases[1].is_crashing == is_release_young


def test_an_outage_of_another_service_explains_nothing() -> None:
    world = Queue(depends=False)
    world.lose_redis()
    world.run(20)
    assert world.problems() == ["n1", "shop_worker"]
