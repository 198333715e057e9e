from tests.simulation.control_plane.conftest import _leaders  # noqa: F401
