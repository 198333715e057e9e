"""What a node reports about the firewalls of its host."""

import random
from dataclasses import replace

import pytest
from swarm.host.firewalls import base_chains

from agent.network.firewall.addresses import Addresses
from agent.network.firewall.problems import blocked, dropped_early
from agent.network.firewall.table import Access
from tests.support.agents.rulesets import DROPS_FORWARD, OURS, docker, firewalld, plain, table, ufw

WORKER = Access("192.0.2.1", Addresses.of("192.0.2.2", "192.0.2.3"))
OUTSIDE, PUBLISHED = "connections from containers to the outside", "published ports"
PORTS = "port 7946/tcp, port 4789/udp"
EVERYTHING = f"{PUBLISHED}, {OUTSIDE}, {PORTS}"
ROUTED = ['iifname "sw*" accept', 'oifname "sw*" accept']
TUNNELS = "udp dport 4789 accept"


def reported(ruleset: str, access: Access = WORKER, *, managed: bool = False) -> str:
    found = blocked(base_chains(ruleset), access, ["eth0"], managed=managed)
    return "".join(each.problem.removeprefix("has a firewall ") for each in found)


@pytest.mark.parametrize(
    ("ruleset", "expected"),
    [
        (ufw(), f"(ufw) that blocks {EVERYTHING}"),
        (ufw(["ip saddr 192.0.2.0/24 accept"], ROUTED[:1]), f"(ufw) that blocks {PUBLISHED}"),
        (ufw(["ip saddr 192.0.2.0/24 accept"], ROUTED[1:]), f"(ufw) that blocks {OUTSIDE}"),
        (ufw([TUNNELS, "ip saddr 192.0.2.2 tcp dport 7946 accept"], ROUTED), "(ufw) that blocks port 7946/tcp"),
        (ufw([TUNNELS, "tcp dport { 2377-2378, 7000-8000 } accept"], ROUTED), ""),
        (ufw(["ip saddr @friends accept"], ROUTED), ""),
        (ufw(family="ip6"), ""),
        (docker(), f"(Docker) that blocks {PUBLISHED}, {OUTSIDE}"),
        (docker(ROUTED), ""),
        (firewalld(), f"(firewalld) that blocks {OUTSIDE}, {PORTS}"),
        (firewalld("owner,persist", [TUNNELS, "tcp dport 7946 ct state { new, untracked } accept"], ROUTED[:1]), ""),
        (plain("ct state vmap { invalid : drop, established : accept }"), f"(nftables) that blocks {EVERYTHING}"),
        (plain('iifname vmap { "lo" : accept, "eth0" : accept }'), f"(nftables) that blocks {PUBLISHED}, {OUTSIDE}"),
        (table("inet old", {"forward": [DROPS_FORWARD]}, "dormant"), ""),
        (table("ip swarm_local", {"forward": [DROPS_FORWARD]}), ""),
    ],
    ids=lambda value: "" if "\n" in value else value,
)
def test_a_firewall_is_named_with_what_it_blocks(ruleset: str, expected: str) -> None:
    assert reported(ruleset) == expected


def test_only_the_ports_that_the_node_needs_count() -> None:
    ruleset = ufw([TUNNELS, "tcp dport 7946 accept"], ROUTED)
    assert reported(ruleset, replace(WORKER, is_manager=True)) == "(ufw) that blocks port 2378/tcp"
    assert reported(ruleset, replace(WORKER, tunnel_port=7789)) == "(ufw) that blocks port 7789/udp"
    assert reported(ufw([], ROUTED), replace(WORKER, members=Addresses.of())) == ""


def test_our_rule_opens_a_firewall_only_while_the_setting_is_on() -> None:
    assert reported(docker([OURS]), managed=True) == ""
    assert reported(docker([OURS])) == reported(docker())


@pytest.mark.parametrize(
    ("ruleset", "command"),
    [
        (ufw(), "ufw route allow out on sw+; ufw route allow in on sw+; ufw allow 7946/tcp; ufw allow 4789/udp"),
        (docker(), "iptables -I DOCKER-USER -o sw+ -j ACCEPT; iptables -I DOCKER-USER -i sw+ -j ACCEPT"),
        (firewalld(), "firewall-cmd --add-port=7946/tcp && firewall-cmd --permanent --add-port=7946/tcp"),
        (plain(), """nft insert rule inet filter forward oifname '"sw*"' accept"""),
    ],
    ids=["ufw", "docker", "firewalld", "nftables"],
)
def test_the_advice_has_the_setting_and_the_commands(ruleset: str, command: str) -> None:
    (problem,) = blocked(base_chains(ruleset), WORKER, ["eth0"], managed=False)
    assert "swarmctl swarm update --firewall" in problem.advice
    assert command in problem.advice


@pytest.mark.parametrize("seed", range(20))
def test_rules_that_cannot_be_understood_never_hide_an_accept(seed: int) -> None:
    rng = random.Random(seed)
    words = [*(ufw() + firewalld()).replace("#", "").split(), "vmap", "@set", "!=", ".", "1-", "[", "/*"]
    noise = [" ".join(rng.choices(words, k=rng.randint(0, 8))) for _ in range(200)]
    rules = [f"meta hour 5 {each} {rng.choice(['drop', 'accept', 'jump nowhere'])}" for each in noise]
    assert reported(table("inet filter", {"forward": [DROPS_FORWARD, *rules, "accept"]})) == ""


def test_an_encrypted_swarm_needs_the_ports_of_wireguard() -> None:
    ruleset, wireguard = ufw(["tcp dport 7946 accept"], ROUTED), "port 7947/udp, port 7948/udp"
    assert reported(ruleset, replace(WORKER, mesh=True)) == f"(ufw) that blocks port 4789/udp, {wireguard}"
    assert reported(ruleset, replace(WORKER, mesh=True, plain=False)) == f"(ufw) that blocks {wireguard}"


def test_a_node_behind_nat_needs_no_open_port_on_its_uplink() -> None:
    node = replace(WORKER, mesh=True, plain=False, behind_nat=True)
    assert reported(ufw([], ROUTED), node) == "(ufw) that blocks calls through the mesh to port 7946/tcp"
    assert reported(ufw(['iifname "swmesh" accept'], ROUTED), node) == ""


def test_tunnels_come_from_the_data_path_addresses() -> None:
    node = replace(WORKER, data_paths=Addresses.of("172.16.0.2"), tunnel_link="eth1")
    assert reported(ufw(["ip saddr 192.0.2.0/24 accept"], ROUTED), node) == "(ufw) that blocks port 4789/udp"
    assert reported(ufw(["ip saddr 192.0.2.0/24 accept", 'iifname "eth1" accept'], ROUTED), node) == ""


def test_own_rules_must_admit_containers_to_the_monitoring_port() -> None:
    manager, rules = replace(WORKER, monitoring=(9325,)), [TUNNELS, "tcp dport 7946 accept"]
    assert reported(ufw(rules, ROUTED), manager) == "(ufw) that blocks the monitoring port 9325/tcp"
    assert not reported(ufw([*rules, 'iifname "sw*" tcp dport 9325 accept'], ROUTED), manager)


def test_a_proxy_node_needs_vrrp_while_the_swarm_has_a_floating_address() -> None:
    rules, proxy = [TUNNELS, "tcp dport { 80, 7946 } accept"], replace(WORKER, public=(80,), vrrp=True)
    [problem] = blocked(base_chains(ufw(rules, ROUTED)), proxy, ["eth0"], managed=False)
    assert problem.problem.endswith("blocks VRRP for the floating address")
    assert "ufw allow proto vrrp from" in problem.advice
    assert reported(ufw([*rules, "ip saddr 192.0.2.2 meta l4proto vrrp accept"], ROUTED), proxy) == ""
    assert reported(ufw(rules, ROUTED), replace(proxy, public=())) == ""


@pytest.mark.parametrize(
    ("identity", "port", "commands"),
    [
        ("inet own", 30007, ["nft insert rule inet own PREROUTING tcp dport 30000-32767 accept"]),
        ("inet own", 8080, ["nft insert rule inet own PREROUTING tcp dport 8080 accept"]),
        ("ip raw", 30007, ["iptables -t raw -I PREROUTING -p tcp --dport 30000:32767 -j ACCEPT"]),
        ("inet own", 443, []),
    ],
)
def test_a_drop_before_the_routing_is_named_only_on_request(identity: str, port: int, commands: list[str]) -> None:
    rules = ["type filter hook prerouting priority raw; policy accept;", "tcp dport 8000-40000 drop"]
    ruleset = table(identity, {"PREROUTING": rules})
    found = dropped_early(base_chains(ruleset, ["prerouting"]), port, ["eth0"])
    assert [each.advice.partition("host: ")[2] for each in found] == commands
    assert not reported(ruleset)
