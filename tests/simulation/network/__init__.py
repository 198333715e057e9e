"""The data plane and the mesh of one node, on a fake kernel and in virtual time."""

import pytest

pytest.register_assert_rewrite("tests.simulation.network.node")
