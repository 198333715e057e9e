"""The supervisor of background loops."""

import asyncio
import random
from itertools import pairwise

import pytest
from swarm.basics.errors import NodeRemoved, NotLeader
from swarm.concurrency.cancellation import cancel_and_wait
from swarm.concurrency.supervision import BACKOFF, RECOVERED_AFTER, ROUTINE_FAILURES, Supervisor

from tests.support.clock import ManualClock
from tests.support.waiting import until

pytestmark = pytest.mark.virtual_time


class Failing:
    """A loop that raises these errors, and then works."""

    def __init__(self, *errors: BaseException) -> None:
        self.errors = list(errors)
        self.starts: list[float] = []

    async def __call__(self) -> None:
        self.starts.append(asyncio.get_running_loop().time())
        if self.errors:
            raise self.errors.pop(0)
        await asyncio.Event().wait()

    async def in_group(self) -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(self())


@pytest.fixture
def supervisor() -> Supervisor:
    return Supervisor("swarmd", ManualClock(), random.Random(1))


async def test_a_failing_loop_backs_off_alone_and_is_a_problem_until_it_has_recovered(
    supervisor: Supervisor, caplog: pytest.LogCaptureFixture
) -> None:
    bad, good = Failing(*[ValueError("two\nlines")] * 12), Failing()
    running = asyncio.create_task(supervisor.run({"bad": bad.in_group, "good": good}))
    await until(lambda: len(bad.starts) == 13, timeout=600, period=1)
    delays = [later - earlier for earlier, later in pairwise(bad.starts)]
    assert delays[0] <= BACKOFF.first and BACKOFF.maximum / 2 <= delays[-1] <= BACKOFF.maximum
    assert len(good.starts) == 1 and "Traceback" in caplog.text
    (problem,) = supervisor.problems()
    assert problem.problem == 'had to restart the loop "bad" of its swarmd: ValueError: two\\nlines'
    await asyncio.wait_for(supervisor.changed.wait(), RECOVERED_AFTER + 1)
    assert not supervisor.problems()
    await cancel_and_wait(running)


@pytest.mark.parametrize(
    ("errors", "is_problem"),
    [
        ([NotLeader("deposed")], False),
        ([NotLeader("deposed")] * ROUTINE_FAILURES, True),
        ([asyncio.CancelledError()], True),
    ],
)
async def test_which_failures_are_problems(
    supervisor: Supervisor, errors: list[BaseException], is_problem: bool
) -> None:
    loop = Failing(*errors)
    running = asyncio.create_task(supervisor.supervise("loop", loop))
    await until(lambda: len(loop.starts) > len(errors))
    assert bool(supervisor.problems()) == is_problem
    await cancel_and_wait(running)
    assert not supervisor.problems()


async def test_a_fatal_error_stops_all_loops(supervisor: Supervisor) -> None:
    with pytest.raises(NodeRemoved):
        await supervisor.run({"a": Failing(), "b": Failing(NodeRemoved("removed")).in_group}, fatal=(NodeRemoved,))


async def test_a_loop_that_fails_while_it_is_cancelled_stays_stopped(supervisor: Supervisor) -> None:
    async def loop() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            raise OSError("cannot clean up")

    running = asyncio.create_task(supervisor.supervise("loop", loop))
    await asyncio.sleep(1)
    running.cancel()
    await asyncio.wait({running}, timeout=1)
    assert running.cancelled()


async def test_the_problem_names_the_first_loop_and_counts_the_others() -> None:
    async def broken() -> None:
        raise KeyError("a defect")

    supervisor = Supervisor("swarmd", ManualClock(), random.Random(1))
    running = asyncio.create_task(supervisor.run({"first": broken, "second": broken}))
    await supervisor.changed.wait()
    assert 'the loop "first" and 1 more' in supervisor.problems()[0].problem
    await cancel_and_wait(running)
