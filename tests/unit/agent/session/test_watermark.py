"""How long a stopping task waits for the other nodes."""

import asyncio
from functools import partial

import pytest

from agent.session.watermark import LONG_WAIT, SHORT_WAIT, Watermark

pytestmark = pytest.mark.virtual_time
NEVER = 1000.0


@pytest.mark.parametrize(
    ("arrival", "session_end", "is_announced", "outcome"),
    [
        (7, NEVER, True, (True, 7)),
        (NEVER, NEVER, True, (False, LONG_WAIT)),
        (NEVER, 0, True, (False, SHORT_WAIT)),
        (NEVER, 5, True, (False, 5)),
        (NEVER, NEVER, False, (False, SHORT_WAIT)),
    ],
)
async def test_a_stop_waits_long_only_while_the_leader_can_end_the_wait(
    arrival: float, session_end: float, is_announced: bool, outcome: tuple[bool, float]
) -> None:
    watermark, loop = Watermark(), asyncio.get_running_loop()
    watermark.set_session(is_open=True)
    watermark.advance(8)
    began = loop.time()
    loop.call_later(arrival, watermark.advance, 9)
    loop.call_later(session_end, partial(watermark.set_session, is_open=False))
    assert (await watermark.reached(9, is_announced=is_announced), round(loop.time() - began, 1)) == outcome


async def test_a_new_epoch_starts_at_zero() -> None:
    watermark = Watermark()
    watermark.advance(900)
    watermark.restart()
    assert not await watermark.reached(7)
    watermark.advance(7)
    assert await watermark.reached(7)
