import asyncio

from swarm.concurrency.pulse import Pulse

from tests.support.waiting import idle


async def test_a_beat_wakes_all_waiters_and_only_those_whose_condition_holds_return():
    pulse, state = Pulse(), set()
    waiters = [asyncio.create_task(pulse.wait_until(lambda key=key: key in state)) for key in "aab"]
    await idle()
    state.add("a")
    pulse.beat()
    assert await asyncio.gather(*waiters[:2]) == [True, True]
    assert not waiters[2].done()
    state.add("b")
    pulse.beat()
    assert await waiters[2]


async def test_a_timeout_returns_whether_the_condition_holds():
    assert not await Pulse().wait_until(lambda: False, 0)
    assert await Pulse().wait_until(lambda: True, 0)
