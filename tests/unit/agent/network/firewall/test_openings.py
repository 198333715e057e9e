"""The position of our accept rule in other programs' chains."""

import pytest
from swarm.host.firewalls import base_chains

from agent.network.firewall import openings
from agent.network.firewall.addresses import Addresses
from agent.network.firewall.table import Access
from agent.network.ipv6.listeners import PortListener
from tests.support.agents.rulesets import DROPS_INPUT, KNOWN, OURS, firewalld, table, ufw

PACKETS = openings.needed(Access("192.0.2.1", Addresses.of()), ["eth0"])
ACCEPTS_INPUT = DROPS_INPUT.replace("drop", "accept")


def changes(ruleset: str) -> list[str]:
    """The commands, without the text of the rule."""
    commands = (" ".join(each) for chain in base_chains(ruleset) for each in openings.opening(chain, PACKETS))
    return [each.partition(" -m mark")[0].partition(" meta mark")[0] for each in commands]


def test_ufw_gets_the_rule_after_the_operators_rules_and_before_it_logs() -> None:
    ruleset = ufw(routed=["ip saddr 203.0.113.9 drop"])
    assert changes(ruleset) == ["iptables-nft -t filter -I INPUT 2", "iptables-nft -t filter -I FORWARD 2"]


def test_firewalld_gets_the_rule_before_its_zones() -> None:
    assert changes(firewalld()) == [
        "nft insert rule inet firewalld filter_INPUT handle 103",
        "nft insert rule inet firewalld filter_FORWARD handle 108",
    ]


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ([DROPS_INPUT, KNOWN], ["add rule inet t c"]),
        ([DROPS_INPUT, "ip saddr 192.0.2.2 accept"], ["add rule inet t c"]),
        ([DROPS_INPUT, KNOWN, 'log prefix "drop"', "counter packets 1 bytes 2"], ["insert rule inet t c handle 101"]),
        ([ACCEPTS_INPUT, KNOWN, 'iifname "eth0" drop'], ["insert rule inet t c handle 101"]),
        ([DROPS_INPUT, "meta pkttype host limit rate 5/second reject"], ["insert rule inet t c handle 100"]),
        ([DROPS_INPUT, KNOWN, OURS], []),
        ([DROPS_INPUT, KNOWN, "meta mark 0x53000000/8  counter packets 0 bytes 0 accept"], []),
        ([DROPS_INPUT, OURS, KNOWN], ["add rule inet t c", "delete rule inet t c handle 100"]),
        ([DROPS_INPUT, "drop", OURS], ["insert rule inet t c handle 100", "delete rule inet t c handle 101"]),
        ([DROPS_INPUT, OURS, OURS], ["delete rule inet t c handle 101"]),
        ([ACCEPTS_INPUT, "ip saddr @banned drop", "tcp dport 25 reject"], []),
    ],
)
def test_a_chain_that_would_refuse_our_packets_has_the_rule_once(rules: list[str], expected: list[str]) -> None:
    assert changes(table("inet t", {"c": rules})) == [f"nft {each}" for each in expected]


def test_the_panic_mode_of_firewalld_stays_closed() -> None:
    assert changes(table("inet firewalld_policy_drop", {"input": [DROPS_INPUT]})) == []


def test_only_our_rule_is_removed() -> None:
    (chain,) = base_chains(table("ip filter", {"INPUT": [DROPS_INPUT, KNOWN, OURS, "meta mark 0x00000001 accept"]}))
    assert openings.closing(chain) == [["nft", "delete rule ip filter INPUT handle 101"]]


@pytest.mark.parametrize(
    ("access", "opens"),
    [
        (Access("192.0.2.1", Addresses.of()), False),
        (Access("192.0.2.1", Addresses.of(), relayed=(PortListener("udp", 53),)), True),
        (Access("192.0.2.1", Addresses.of(), public=(443,)), True),
        (Access("192.0.2.1", Addresses.of("2001:db8::2")), True),
    ],
)
def test_rules_for_ipv6_change_only_if_something_listens_there(access: Access, opens: bool) -> None:
    packets = openings.needed(access, ["eth0"])
    commands = [each[:6] for chain in base_chains(ufw(family="ip6")) for each in openings.opening(chain, packets)]
    assert commands == [["ip6tables-nft", "-t", "filter", "-I", "INPUT", "2"]] * opens
