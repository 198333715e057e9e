"""Reads what a server prints about itself."""

import random
from ipaddress import IPv4Address, IPv4Network

from orchestrator.servers.hosts import Address, parse_facts
from orchestrator.servers.setup.checks import manager_warnings

PRINTED = r"""time 1000
system debian 13
hostname shop-1
glibc glibc 2.41
architecture arm64
systemd /run/systemd/system
disk Filesystem 1024-blocks Used Available Capacity Mounted on
disk /dev/sda1 40000 10000 30000 25% /
disk /dev/sdb1 40000 38000 2000 95% /var
port udp UNCONN 0      0      0.0.0.0:4789 0.0.0.0:*
port tcp LISTEN 0      4096         *:2377       *:* users:(("dockerd",pid=7,fd=3))
port tcp LISTEN 0      128       [::]:22      [::]:* users:(("sshd",pid=5,fd=4))
address 2: eth0    inet 8.0.0.7/32 metric 100 scope global dynamic eth0\       valid_lft 8sec preferred_lft 8sec
address 3: ens10    inet 10.0.0.2/32 brd 10.0.0.2 scope global ens10\       valid_lft forever
route default via 172.31.1.1 dev eth0 proto dhcp src 8.0.0.7
route 10.0.0.0/16 via 10.0.0.1 dev ens10
route 10.0.0.1 dev ens10 scope link
route blackhole 10.9.0.0/16
package half-configured 26.1.1+py313.ab
info {"swarm": null,
info  "nodes": [{"state": "inactive", "version": "26.1.1", "node_id": "", "role": null}]}
"""


def test_the_facts_of_a_cloud_server() -> None:
    host = parse_facts(PRINTED, 999.0, 1003.0)
    assert (host.hostname, host.glibc, host.architecture, host.systemd) == ("shop-1", "2.41", "arm64", True)
    assert host.free_bytes == 2000 * 1024
    assert host.ports == {"4789/udp": "the kernel", "2377/tcp": "dockerd", "22/tcp": "sshd"}
    assert host.addresses == [
        Address(IPv4Address("8.0.0.7"), "eth0", (IPv4Network("8.0.0.7/32"),), default=True, leased=True),
        Address(IPv4Address("10.0.0.2"), "ens10", (IPv4Network("10.0.0.2/32"), IPv4Network("10.0.0.0/16"))),
    ]
    assert (host.package, host.version, host.state, host.role) == ("", "26.1.1", "inactive", "")


def test_setup_warns_of_a_managers_leased_address() -> None:
    host = parse_facts(PRINTED, 999.0, 1003.0)
    assert "8.0.0.7 is leased" in next(manager_warnings(host, "8.0.0.7"))
    assert not list(manager_warnings(host, "10.0.0.2"))


def test_a_slow_answer_is_no_wrong_clock() -> None:
    assert [parse_facts(PRINTED, *times).clock_ahead for times in ((900, 1100), (1100, 1200), (800, 900))] == [
        0,
        -100,
        100,
    ]


def test_any_fact_may_be_missing() -> None:
    rng = random.Random(1)
    for _ in range(200):
        lines = [line for line in PRINTED.splitlines() if rng.random() < 0.6]
        assert parse_facts("\n".join(lines), 0, 0).hostname == ("shop-1" if "hostname shop-1" in lines else "")


def test_lasting_ipv6_addresses_are_facts_too() -> None:
    text = """address 2: eth0    inet6 2001:db8::7/64 scope global temporary dynamic
address 2: eth0    inet6 2001:db8::1/64 scope global dynamic mngtmpaddr
route6 default via fe80::1 dev eth0 proto ra metric 1024
"""
    [found] = parse_facts(text, 0.0, 0.0).addresses
    assert (str(found.ip), found.interface, found.default) == ("2001:db8::1", "eth0", True)
