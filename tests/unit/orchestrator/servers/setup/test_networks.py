"""Which hosts try to reach each other, and how a setup keeps overlays off the hosts' networks."""

from dataclasses import replace
from ipaddress import IPv4Network

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.servers.hosts import parse_facts
from orchestrator.servers.setup.checks import network_warnings
from orchestrator.servers.setup.choices import choose_pool
from orchestrator.servers.setup.plan import plan
from orchestrator.servers.setup.probes import peers_of
from tests.support.managers.dispatcher_worlds import node
from tests.support.servers.setup_facts import RUNNING, host, wish

SWARM = replace(RUNNING, nodes=[node(1, manager=True), node(2)], encrypted=True)
ROUTES = """any-route default via 172.31.1.1 dev eth0
any-route 128.0.0.0/1 dev tun0
any-route 10.0.0.0/16 via 10.0.0.1 dev ens10
any-route 10.1.0.0/20 dev sw1000 proto kernel scope link src 10.1.0.1
any-route 100.90.0.2 dev tailscale0 table 52
"""


def test_hosts_try_each_other_and_the_managers() -> None:
    texts = enumerate(("a", "b", "c,behind-nat=true", "d,probe=false"), 1)
    plans, _ = plan({wish(text): host(text[0], f"eth0=8.0.0.{number}/24") for number, text in texts}, SWARM)
    tried = [[peer.name for peer in peers_of(one, plans, SWARM)] for one in plans]
    assert tried == [["b", "host1"], ["a", "host1"], ["a", "b", "host1"], []]


@pytest.mark.parametrize(
    ("first", "others", "pool"),
    [
        ("10.0.0.0/24", "10.0.1.0/24 192.168.0.0/24", None),
        ("", "10.0.0.0/16", "10.64.0.0/10"),
        ("10.70.0.0/24", "10.0.0.0/16 10.128.0.0/9", "10.16.0.0/12"),
        ("", "10.0.0.0/8", "172.16.0.0/16"),
    ],
)
def test_the_pool_avoids_networks_that_the_first_host_does_not_know(first: str, others: str, pool: str | None) -> None:
    assert choose_pool(*(list(map(IPv4Network, one.split())) for one in (first, others))) == (
        pool and IPv4Network(pool)
    )


def test_the_warnings_for_a_later_host() -> None:
    facts = parse_facts(ROUTES, 0, 0)
    assert list(map(str, facts.networks)) == ["10.0.0.0/16", "100.90.0.2/32"]
    swarm = replace(SWARM, networks=[types.Network(spec={"name": "ingress"}, subnet="10.0.0.0/20")])
    private, hidden = network_warnings(facts, wish("a"), "172.31.5.5", swarm)
    assert "may not reach its private address 172.31.5.5" in private
    assert '"ingress" (10.0.0.0/20) will hide addresses of 10.0.0.0/16' in hidden
