"""What keeps a host from working well."""

from __future__ import annotations

import pytest

from agent.node.checks import closed_firewalls, old_kernel

DOCKER = """table ip filter {
	chain FORWARD {
		type filter hook forward priority filter; policy drop;
		RULES
	}
}
table ip swarm {
	chain forwarding {
		type filter hook forward priority filter; policy accept;
	}
}
"""


@pytest.mark.parametrize(
    ("rules", "closed"), [("oifname docker0 accept", ["table ip filter"]), ('iifname "sw*" accept', [])]
)
def test_a_firewall_that_drops_forwarded_packets_needs_a_rule_for_our_bridges(rules: str, closed: list[str]) -> None:
    found = list(closed_firewalls(DOCKER.replace("RULES", rules)))
    assert [table for table in closed if any(table in each.problem for each in found)] == closed
    assert len(found) == len(closed)


@pytest.mark.parametrize(("release", "count"), [("5.10.0-28-amd64", 1), ("5.16.0", 0), ("6.1.0-18-cloud-amd64", 0)])
def test_an_old_kernel_is_reported(release: str, count: int) -> None:
    assert len(list(old_kernel(release))) == count
