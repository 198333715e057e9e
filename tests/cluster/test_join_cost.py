"""A join must not cost each agent more in a large swarm. This counts lines of Python, not time."""

import pytest

from tests.bench.scale import agent_work

pytestmark = pytest.mark.cluster


@pytest.mark.parametrize("encrypted", [False, True], ids=["plain", "encrypted"])
def test_a_join_costs_an_agent_about_as_much_with_3000_nodes_as_with_100(encrypted: bool) -> None:
    small, large = (agent_work.measure(nodes, encrypted=encrypted, unit="lines") for nodes in (100, 3000))
    assert large < 1.5 * small
