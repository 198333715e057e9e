from tests.support.simulations.control_plane.fixtures import leaders_stopped

__all__ = ["leaders_stopped"]
