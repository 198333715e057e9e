"""The leader's work begins and ends with the leadership."""

import asyncio
import random

import pytest
from swarm.basics.clock import Clock, SystemClock
from swarm.basics.errors import Unavailable
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.supervision import Supervisor

from orchestrator.manager.bootstrap import ClusterLost
from orchestrator.manager.leadership import LeaderWork
from tests.support.clock import ManualClock
from tests.support.managers.dispatcher_worlds import World
from tests.support.waiting import idle, until

pytestmark = pytest.mark.virtual_time

DEADLINE = 10.0


class Recorder:
    """Tasks that say when they begin and end."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.failure: Exception | None = None
        self.prepare_failures: list[Exception] = []

    def say(self, event: str) -> None:
        self.events.append(event)

    async def prepare(self) -> None:
        self.say("prepare")
        if self.prepare_failures:
            raise self.prepare_failures.pop(0)

    async def task(self) -> None:
        self.say("begin")
        try:
            if self.failure is not None:
                failure, self.failure = self.failure, None
                raise failure
            await asyncio.Event().wait()
        finally:
            self.say("end")


def work_of(world: World, recorder: Recorder, clock: Clock | None = None) -> LeaderWork:
    work = LeaderWork(
        world.log.leadership,
        recorder.prepare,
        {"task": recorder.task},
        Supervisor("manager", SystemClock(), random.Random(1)),
        clock or SystemClock(),
    )
    world.log.on_leadership(work.leadership_changed)
    return work


async def test_work_follows_the_leadership() -> None:
    world, recorder = World(), Recorder()
    world.log.lose_leadership()
    running = asyncio.create_task(work_of(world, recorder).run())
    await idle()
    assert recorder.events == []
    world.log.gain_leadership()
    await until(lambda: recorder.events == ["prepare", "begin"])
    world.log.lose_leadership()
    await until(lambda: recorder.events == ["prepare", "begin", "end"])
    world.log.gain_leadership()
    await until(lambda: recorder.events[3:] == ["prepare", "begin"])
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    assert recorder.events[-1] == "end"


async def test_another_term_of_the_same_leader_starts_over() -> None:
    world, recorder = World(), Recorder()
    running = asyncio.create_task(work_of(world, recorder).run())
    await until(lambda: recorder.events == ["prepare", "begin"])
    world.log.gain_leadership()  # nothing between the terms was noticed
    await until(lambda: recorder.events == ["prepare", "begin", "end", "prepare", "begin"])
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_a_task_that_fails_is_begun_again_alone() -> None:
    world, recorder = World(), Recorder()
    recorder.failure = RuntimeError("a defect")
    running = asyncio.create_task(work_of(world, recorder).run())
    await until(lambda: recorder.events == ["prepare", "begin", "end", "begin"])
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_preparation_is_repeated_while_nothing_can_be_written() -> None:
    world, recorder = World(), Recorder()
    recorder.prepare_failures = [Unavailable("no quorum")]
    running = asyncio.create_task(work_of(world, recorder).run())
    await until(lambda: recorder.events == ["prepare", "prepare", "begin"])
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_a_lost_cluster_ends_the_manager() -> None:
    world, recorder = World(), Recorder()
    recorder.prepare_failures = [ClusterLost("the state directory was damaged")]
    with pytest.raises(ClusterLost):
        await asyncio.wait_for(work_of(world, recorder).run(), DEADLINE)


@pytest.mark.parametrize(("step", "restarts"), [(30, False), (7200, True), (-7200, True)])
async def test_the_work_restarts_if_the_clock_is_set(step: float, restarts: bool) -> None:
    recorder, clock = Recorder(), ManualClock()
    running = asyncio.create_task(work_of(World(), recorder, clock).run())
    await idle()
    clock.wall = lambda: clock.now + step
    await asyncio.sleep(10)
    assert recorder.events == ["prepare", "begin", *["end", "prepare", "begin"] * restarts]
    await cancel_and_wait(running)
