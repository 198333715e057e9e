"""Which hosts take part, with which addresses and roles."""

from dataclasses import replace
from typing import Any

import pytest
from swarm.basics.errors import InvalidArgument
from swarm.v1 import types_pb2 as types

from orchestrator.servers.hosts import Facts
from orchestrator.servers.setup.checks import JoinedSwarm
from orchestrator.servers.setup.choices import choose_roles
from orchestrator.servers.setup.plan import first_manager, plan
from orchestrator.servers.setup.wishes import Wish, parse_wish
from tests.support.servers.setup_facts import MEMBER, NODE, RUNNING, host, wish

NEW = JoinedSwarm("26.1.1")


@pytest.mark.parametrize(
    ("changes", "settings", "reason"),
    [
        ({"architecture": "armhf"}, "", "processor armhf"),
        ({"systemd": False}, "", "systemd"),
        ({"kernel": "5.15.0-1"}, "", "Linux 5.15.0-1 is too old"),
        ({"free_bytes": 5 << 20}, "", "only 5 MiB"),
        ({"clock_ahead": -90}, "", "90 s behind"),
        ({"ports": {"2377/tcp": "dockerd"}}, "", "dockerd uses port 2377/tcp"),
        ({"ports": {"4789/udp": "the kernel"}}, "", "port 4789/udp"),
        ({"hostname": "a"}, "", "node replace"),
        ({"has_record": True}, "", "swarmd does not answer"),
        ({"addresses": []}, "", "no IP address"),
        ({}, ",advertise-addr=eth7", "no address or interface eth7; it has 10.0.0.2 (eth0)"),
        ({}, ",advertise-addr=10.7.0.9", "no address or interface 10.7.0.9"),
        ({}, ",advertise-addr=8.0.0.2,listen-addr=10.0.0.2", "leave out listen-addr"),
        ({}, ",listen-addr=10.0.0.9", "no address or interface 10.0.0.9"),
        ({**MEMBER, "cluster_id": "theirs"}, "", "another swarm"),
        ({**MEMBER, "state": "error", "message": "why"}, "", "error (why)"),
        ({**MEMBER, "node_id": "gone"}, "", "has removed"),
        (MEMBER, ",role=worker", "a manager already"),
        ({**MEMBER, "address": "10.0.0.1"}, ",advertise-addr=eth0", "a member already, at 10.0.0.1"),
    ],
)
def test_a_host_is_refused_with_its_reason(changes: dict[str, Any], settings: str, reason: str) -> None:
    bad, good = wish(f"b{settings}"), wish("c")
    plans, refused = plan({bad: replace(host("b"), **changes), good: host("c", "eth0=10.0.0.3/24")}, RUNNING)
    assert (list(plans), list(refused)) == ([good], [bad])
    assert reason in refused[bad]


def test_each_machine_and_each_host_name_counts_once() -> None:
    hosts = {wish("a"): host("a"), wish("alias"): host("a"), wish("clone"): host("a", machine="other")}
    _, refused = plan(hosts, NEW)
    assert "the same machine as a" in refused[wish("alias")]
    assert "a has the host name a too" in refused[wish("clone")]


@pytest.mark.parametrize(
    ("first", "second", "settings", "chosen"),
    [
        ("eth0=8.0.0.1/24 eth1=10.0.0.1/24", "eth0=8.0.0.2/24 eth1=10.0.0.2/24", "", "10.0.0.1 10.0.0.2"),
        ("eth0=8.0.0.1/24 eth1=10.0.0.1/24", "eth0=9.0.0.2/24 eth1=10.1.0.2/24", "", "8.0.0.1 9.0.0.2"),
        ("eth0=10.9.0.1/16 eth1=10.0.0.1/24", "eth0=10.9.0.2/16 eth1=10.0.0.2/24", "", "10.0.0.1 10.0.0.2"),
        ("eth0=10.1.0.1/24", "eth0=10.2.0.2/24", "", "10.1.0.1 10.2.0.2"),
        ("eth0=8.0.0.1/32 docker0=172.17.0.1/16", "eth0=9.0.0.2/32 docker0=172.17.0.2/16", "", "8.0.0.1 9.0.0.2"),
        ("eth0=8.0.0.1/32 sw1000=10.0.0.1/20", "eth0=9.0.0.2/32 swl12ab=10.0.0.2/20", "", "8.0.0.1 9.0.0.2"),
        ("eth0=8.0.0.1/32 br0=10.0.0.1/24", "eth0=9.0.0.2/32 br0=10.0.0.2/24", "", "10.0.0.1 10.0.0.2"),
        ("eth1=10.0.2.15/24 eth0=10.5.0.1/24", "eth1=10.0.2.15/24 eth0=10.5.0.2/24", "", "10.5.0.1 10.5.0.2"),
        ("eth0=8.0.0.1/24 eth1=10.0.0.1/24", "eth0=9.0.0.2/24 eth1=10.0.0.2/24", ",advertise-addr=eth0", "8.0.0.1 9.0.0.2"),
        ("eth0=10.1.0.1/24", "eth0=10.2.0.2/24 eth1=9.0.0.2/24", ",advertise-addr=10.1.0.1:2377", "10.1.0.1 10.2.0.2"),
        ("eth0=8.0.0.1/24 eth1=10.0.0.1/24", "eth0=9.0.0.2/24 eth1=10.0.0.2/24", ",listen-addr=0.0.0.0", "10.0.0.1 10.0.0.2"),
    ],
)  # fmt: skip
def test_addresses(first: str, second: str, settings: str, chosen: str) -> None:
    plans, _ = plan({wish(f"a{settings}"): host("a", first), wish("b"): host("b", second)}, NEW)
    assert [one.address for one in plans.values()] == chosen.split()


@pytest.mark.parametrize(
    ("managers", "wanted", "roles"),
    [
        (0, "?", "m"), (0, "??", "mw"), (0, "???", "mmm"), (0, "?????", "mmmww"), (0, "?w?", "mww"), (0, "??m", "mmm"),
        (0, "mm", "mm"), (0, "mmmm??", "mmmmmw"), (1, "?", "w"), (1, "??", "mm"), (2, "??", "mw"), (3, "??", "ww"),
        (5, "?", "w"),
    ],
)  # fmt: skip
def test_roles(managers: int, wanted: str, roles: str) -> None:
    words = {"?": "", "m": "manager", "w": "worker"}
    chosen = choose_roles({str(number): words[letter] for number, letter in enumerate(wanted)}, managers)
    assert "".join(role[0] for role in chosen.values()) == roles


def test_a_repeated_run_makes_the_same_choices_and_does_what_is_missing() -> None:
    hosts = {wish(name): host(name, f"eth0=8.0.0.{n}/24 eth1=10.0.0.{n}/24") for n, name in enumerate("abcd", 1)}
    first, _ = plan(hosts, NEW)
    hosts[wish("a")] = replace(hosts[wish("a")], **MEMBER, address="10.0.0.1", ports={"2377/tcp": "python"})
    hosts[wish("b")] = replace(hosts[wish("b")], version="26.1.1", state="inactive")
    again, _ = plan(hosts, RUNNING)
    assert [(one.role, one.address) for one in again.values()] == [(one.role, one.address) for one in first.values()]
    assert [(one.installs, one.joins) for one in again.values()] == [(False, False), (False, True), *[(True, True)] * 2]


@pytest.mark.parametrize(
    ("installed", "installs"),
    [
        ({"version": "25.1.1", "program": "25.1.1", "state": "inactive"}, True),
        ({"program": "26.1.1"}, True),  # with pip, and without a unit
        ({"program": "25.1.1", "package": "25.1.1+py311.0"}, True),
        ({"program": "26.1.1", "package": "26.1.1+py311.0"}, False),  # swarmd is only stopped
    ],
)
def test_a_new_host_gets_the_version_of_the_swarm(installed: dict[str, str], installs: bool) -> None:
    plans, _ = plan({wish("a"): replace(host("a", "eth0=10.0.0.1/24"), **installed)}, NEW)
    assert plans[wish("a")].installs == installs


def test_a_host_behind_nat_is_a_worker_and_the_others_advertise_addresses_that_it_reaches() -> None:
    defaults = Wish(data_path_addr="eth1")
    hosts = {
        parse_wish("a", defaults): host("a", "eth0=8.0.0.1/24 eth1=10.0.0.1/24"),
        parse_wish("home,behind-nat=true", defaults): host("home", "eth0=192.168.1.5/24"),
        parse_wish("b", defaults): host("b", "eth0=9.0.0.2/24 eth1=10.0.0.2/24"),
    }
    plans, _ = plan(hosts, replace(NEW, encrypted=True))
    assert [(one.role, one.address, one.flags[3:]) for one in plans.values()] == [
        ("manager", "8.0.0.1", ["--data-path-addr=10.0.0.1"]),
        ("worker", "", ["--behind-nat"]),
        ("worker", "9.0.0.2", ["--data-path-addr=10.0.0.2"]),
    ]


def test_nodes_behind_nat_do_not_change_the_address_of_a_new_host() -> None:
    home = types.Node(id="n2", behind_nat=True, description=types.NodeDescription(address="240.0.0.2"))
    plans, _ = plan({wish("b"): host("b", "eth0=10.9.0.2/24 eth1=10.0.0.2/24")}, replace(RUNNING, nodes=[NODE, home]))
    assert plans[wish("b")].address == "10.0.0.2"


@pytest.mark.parametrize(
    ("swarm", "changes", "settings", "reason"),
    [
        ({}, {}, ",behind-nat=true", "needs an encrypted swarm"),
        ({"encrypted": True, "firewall": True}, {}, ",behind-nat=true", "b,outer-addr=IP"),
        ({"encrypted": True}, {"ports": {"7948/udp": "other"}}, "", "other uses port 7948/udp"),
        ({}, {}, ",data-path-addr=eth7", "no address or interface eth7"),
        ({}, {**MEMBER, "address": "10.0.0.1"}, ",data-path-addr=eth0", "with the data path 10.0.0.1"),
        ({}, {**MEMBER, "role": "worker"}, ",behind-nat=true", "not behind NAT"),
    ],
)
def test_what_encryption_and_data_paths_need(
    swarm: dict[str, Any], changes: dict[str, Any], settings: str, reason: str
) -> None:
    _, refused = plan({wish(f"b{settings}"): host("b", **changes)}, replace(RUNNING, **swarm))
    assert reason in refused[wish(f"b{settings}")]


def test_the_first_manager() -> None:
    assert first_manager([wish("a,role=worker"), wish("b"), wish("c")]) == wish("b")
    assert first_manager([wish("a"), wish("b,role=manager")]) == wish("b,role=manager")
    assert first_manager([wish("a,role=worker")]) is None


def test_the_settings_of_a_host_override_the_flags() -> None:
    flags = Wish(role="worker", availability="drain")
    assert parse_wish("ann@d, role=manager", flags) == Wish("ann@d", "manager", availability="drain")
    for text in ("a,b", "a,role=", "a,role=boss", "a,destination=b", "a,availability=off", "a,listen-addr=eth0"):
        with pytest.raises(InvalidArgument):
            wish(text)


@pytest.mark.parametrize(
    ("second", "expected"),
    [
        ("eth0=192.0.2.2/24 eth0=2001:db8::2/64", ["192.0.2.1", "192.0.2.2"]),
        ("eth0=2001:db8::2/64", ["2001:db8::1", "2001:db8::2"]),
    ],
)
def test_hosts_take_ipv6_addresses_only_if_one_of_them_has_no_other(second: str, expected: list[str]) -> None:
    plans, _ = plan({wish("a"): host("a", "eth0=192.0.2.1/24 eth0=2001:db8::1/64"), wish("b"): host("b", second)}, NEW)
    assert [one.address for one in plans.values()] == expected


AWS, HOME = "eth0=172.31.5.5/20@8.0.0.1", "eth0=192.168.1.5/24 tailscale0=100.70.0.1/32"


def at_providers(*layouts: str) -> dict[Wish, Facts]:
    """After `@` comes the address at which ssh reaches the host."""
    parts = {str(number): layout.partition("@") for number, layout in enumerate(layouts)}
    return {wish(name): host(name, own, login_address=login) for name, (own, _, login) in parts.items()}


@pytest.mark.parametrize(
    ("layouts", "dead", "chosen"),
    [
        ([AWS], "", "172.31.5.5"),
        ([AWS, "eth0=172.31.40.6/20@8.0.0.2"], "", "172.31.5.5 172.31.40.6"),
        ([AWS, "eth0=10.128.0.2/32@9.0.0.2"], "10.128.0.2", "8.0.0.1 9.0.0.2"),
        ([AWS, "eth0=9.0.0.2/32"], "", "8.0.0.1 9.0.0.2"),
        (["eth0=10.0.0.77/24@8.0.0.1", "eth0=9.0.0.2/32 ens10=10.0.0.3/16"], "10.0.0.3", "8.0.0.1 9.0.0.2"),
        (["eth0=8.0.0.1/20 eth0=10.19.0.5/16", "eth0=9.0.0.2/20 eth0=10.19.0.6/16"], "10.19.0.6", "8.0.0.1 9.0.0.2"),
        ([HOME], "", "192.168.1.5"),
        (["eth0=9.0.0.2/32 tailscale0=100.70.0.2/32"], "", "9.0.0.2"),
        ([HOME, "eth0=192.168.1.6/24 tailscale0=100.90.0.2/32"], "", "192.168.1.5 192.168.1.6"),
        ([HOME, "eth0=192.168.1.6/24 tailscale0=100.90.0.2/32"], "192.168.1.6", "100.70.0.1 100.90.0.2"),
        ([HOME, "eth0=192.168.9.6/24 tailscale0=100.90.0.2/32"], "", "100.70.0.1 100.90.0.2"),
        ([HOME, "eth0=9.0.0.2/32 tailscale0=100.90.0.2/32"], "", "100.70.0.1 100.90.0.2"),
    ],
)
def test_hosts_take_the_best_addresses_that_work(layouts: list[str], dead: str, chosen: str) -> None:
    plans, _ = plan(
        at_providers(*layouts), NEW, lambda tried: {one: "no" for one in tried if tried[one].address == dead}
    )
    assert [one.address for one in plans.values()] == chosen.split()


@pytest.mark.parametrize(
    ("manager", "layout", "chosen"),
    [("9.0.0.2", AWS, "8.0.0.1"), ("172.31.40.6", AWS, "172.31.5.5"), ("100.90.0.2", HOME, "100.70.0.1")],
)
def test_a_later_host_takes_the_kind_of_address_that_the_nodes_have(manager: str, layout: str, chosen: str) -> None:
    plans, _ = plan(at_providers(layout), replace(RUNNING, nodes=[types.Node(description={"address": manager})]))
    assert plans[wish("0")].address == chosen


def test_a_host_behind_one_to_one_nat_may_name_its_public_address_in_each_run() -> None:
    named = wish("a,advertise-addr=8.0.0.1")
    assert plan({named: host("a")}, NEW)[0][named].address == "8.0.0.1"
    assert not plan({named: host("a", **MEMBER, address="8.0.0.1")}, RUNNING)[1]
    assert "no address or interface" in plan({named: host("a", "eth0=9.0.0.2/32")}, NEW)[1][named]


def test_two_hosts_that_share_only_tailscale_use_it() -> None:
    hosts = {wish("a"): host("a", HOME), wish("b"): host("b", "eth0=10.4.0.6/24 tailscale0=100.90.0.2/32")}
    assert [one.address for one in plan(hosts, NEW)[0].values()] == ["100.70.0.1", "100.90.0.2"]
