import pytest

from tests.simulation.control_plane.leader import stop_leaders


@pytest.fixture(autouse=True)
def _leaders():
    yield
    stop_leaders()
