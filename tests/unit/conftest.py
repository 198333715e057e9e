"""Settings of all unit tests: fixed examples for Hypothesis, and the marker `virtual_time`."""

import asyncio
import os
from collections.abc import Callable

import pytest
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from tests.support.virtual_time import VirtualLoop

# Every run tries the same examples, unless SWARM_TEST_EXPLORE gives a number of random ones for each test.
EXPLORED = int(os.environ.get("SWARM_TEST_EXPLORE", "0"))

settings.register_profile(
    "swarm",
    derandomize=not EXPLORED,
    max_examples=EXPLORED or 100,
    print_blob=bool(EXPLORED),
    database=None,
    deadline=None,  # a busy host may stand still for a second at any moment
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("swarm")
if not EXPLORED:
    # Hypothesis also draws the literals of all imported modules, so earlier tests would change the examples.
    # It has no setting for this.
    pytest.MonkeyPatch().setattr(providers, "_get_local_constants", providers.Constants)


def pytest_asyncio_loop_factories(item: pytest.Item) -> dict[str, Callable[[], asyncio.AbstractEventLoop]]:
    return {"virtual": VirtualLoop} if item.get_closest_marker("virtual_time") else {"real": asyncio.new_event_loop}
