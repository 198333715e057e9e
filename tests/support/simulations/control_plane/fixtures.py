"""The fixture that each directory with these worlds imports into its `conftest.py`."""

from collections.abc import Iterator

import pytest

from tests.support.simulations.control_plane.leader import stop_leaders


@pytest.fixture(autouse=True)
def leaders_stopped() -> Iterator[None]:
    yield
    stop_leaders()
