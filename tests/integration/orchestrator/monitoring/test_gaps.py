"""What the charts show if a real Prometheus has missed scrapes."""

import math
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.monitoring.clusters import state
from tests.support.monitoring.served import agent_of, running
from tests.support.prometheus import Prometheus
from tests.support.waiting import eventually

pytestmark = pytest.mark.slow
LOST, OUTAGE = 600, range(1200, 1400)  # seconds of the history: the host m2 is lost, and Prometheus does not run
SECONDS = 1800


def history(now: int) -> Iterator[str]:
    """Each service gets 6 requests a second. shop_web gets them through two proxies, until m1 takes over."""
    route = (
        'swarm_route_responses_total{{service="{0}",route="{0}",code="2xx",job="swarm-agent",instance="{1}"}}'.format
    )
    for at in range(7, SECONDS, 15):
        values = {'up{job="swarm-agent",instance="m1"}': 1, 'up{job="swarm-agent",instance="m2"}': int(at < LOST)}
        values['process_start_time_seconds{job="swarm-agent",instance="m1"}'] = 0
        values[route("shop.db", "m1")] = 6 * at
        values[route("shop_web", "m1")] = 6 * at - 3 * min(at, LOST)
        if at < LOST:
            values[route("shop_web", "m2")] = 3 * at
        if at not in OUTAGE:
            yield from (f"{series} {value} {now - SECONDS + at}\n" for series, value in values.items())


async def test_a_line_has_its_true_value_or_a_gap(programs: Path, tmp_path: Path) -> None:
    now = int(time.time()) // 60 * 60
    with running(programs, tmp_path, now, history(now), {}) as server:
        eventually(lambda: Prometheus(server.get).ask("vector(1)"), timeout=120)
        async with agent_of(server, state(), tmp_path) as agent:
            found = await agent.read("stack", "shop", SECONDS)
    assert not found.notices
    for line in found.charts[0].lines:
        assert {round(value, 2) for value in line.values if not math.isnan(value)} == {6}
        gaps = {step * found.step for step, value in enumerate(line.values) if math.isnan(value)}
        assert (LOST + 30 in gaps) == (line.name == "shop_web")
        assert not gaps & {LOST, LOST + 75, OUTAGE.start, OUTAGE.stop + 70, SECONDS}
