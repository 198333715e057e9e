"""What a lab takes from its machine: name servers, the proxy, and the addresses that it must not hide."""

import re
import sys
from ipaddress import IPv4Network, ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st
from swarm.host.networking import name_servers_in

from orchestrator.client import lab_ports, labs
from orchestrator.lab.layout import plan
from orchestrator.lab.outside.machine import Machine, proxy_in
from orchestrator.lab.outside.relays import proxy_of_hosts
from orchestrator.lab.wiring import HostRoute

LAB = plan("t", 1, 0, [])


@pytest.mark.parametrize(
    ("networks", "pools"),
    [
        ("192.168.1.0/24 127.0.0.53/32", []),
        ("10.200.0.0/16", []),
        ("10.0.2.3/32", ["10.64.0.0/10"]),
        ("10.0.2.0/24 10.70.0.0/24", ["10.128.0.0/10"]),
        ("10.0.0.0/8", ["172.16.0.0/16"]),
    ],
)
def test_a_swarm_avoids_the_networks_of_the_machine(networks: str, pools: list[str]) -> None:
    assert Machine(networks=list(map(IPv4Network, networks.split()))).address_pools() == pools


def test_a_vpn_that_splits_the_default_route_leaves_room_for_labs() -> None:
    assert (
        HostRoute(IPv4Network("128.0.0.0/1"), "tun0").is_default
        and not HostRoute(IPv4Network("10.0.0.0/8"), "").is_default
    )


def test_name_servers_are_read_as_the_c_library_reads_them() -> None:
    text = "#nameserver 192.0.2.9\r\nnameserver\t127.0.0.53\r\nnameserver none\nnameserver fe80::1%eth0 # router\n"
    assert name_servers_in(text) == ["127.0.0.53", "fe80::1%eth0"]


def test_the_proxy_of_the_command_wins_over_that_of_the_system() -> None:
    system = 'PATH="/bin"\r\n# http_proxy=http://old\nexport https_proxy="http://system:3128"\r\nNO_PROXY=a,b\r\n'
    assert proxy_in({"no_proxy": "c"}, system) == {"https_proxy": "http://system:3128", "no_proxy": "a,b"}
    assert proxy_in({"HTTP_PROXY": "own:8080"}, system) == {"http_proxy": "own:8080"}
    assert proxy_in({"no_proxy": "*", "http_proxy": ""}, "") is None


@pytest.mark.parametrize(
    ("of_machine", "in_lab"),
    [
        ("http://proxy.example:3128", "http://proxy.example:3128"),
        ("http://ann:p%40ss@localhost:3128/", "http://ann:p%40ss@198.18.0.253:3128/"),
        ("127.0.0.1:7890", "http://198.18.0.253:7890"),
        ("socks5://[::1]", "socks5://198.18.0.253:1080"),
    ],
)
def test_hosts_reach_a_proxy_on_loopback_through_the_switch(of_machine: str, in_lab: str) -> None:
    variables = proxy_of_hosts(LAB, {"https_proxy": of_machine, "no_proxy": ".corp"})
    assert variables["HTTPS_PROXY"] == variables["https_proxy"] == in_lab
    assert variables["NO_PROXY"] == ".corp,198.18.0.0/24"


@given(st.lists(st.sampled_from(["http_proxy=", "nameserver ", *'[]:/@"\n%', "://", "::1", "127.0.0.1", "99999"])))
def test_no_text_of_the_machine_is_an_error(words: list[str]) -> None:
    text = "".join(words)
    machine = Machine(list(map(ip_address, name_servers_in(text))), proxy_in({}, text))
    assert all(0 < server.port < 65536 for server in (*machine.dns, *machine.proxies))
    assert "198.18.0.0/24" in proxy_of_hosts(LAB, machine.proxy or {})["no_proxy"]


def test_local_addresses_get_the_port_of_the_lab(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(labs, "RUN_ROOT", tmp_path)
    labs.in_use.set("")
    assert lab_ports.with_port("shop.localhost") == "shop.localhost" and not lab_ports.needs_forwarding(
        "shop.localhost"
    )
    token = labs.in_use.set("t")
    try:
        assert lab_ports.needs_forwarding("shop.localhost") and not lab_ports.needs_forwarding("notlocalhost")
        (tmp_path / "t").mkdir()
        (tmp_path / "t" / lab_ports.FORWARDER).write_text("listen 9000:8080\nlisten 8444:443\n")
        assert lab_ports.with_port("shop.localhost/api") == "shop.localhost:8444/api"
        assert lab_ports.with_port("shop.example.com") == "shop.example.com"
    finally:
        labs.in_use.reset(token)


def test_the_line_with_sudo_acts_on_the_same_lab(monkeypatch) -> None:
    monkeypatch.setattr(sys, "argv", ["/bin/swarmctl", "lab", "down"])
    monkeypatch.setenv("SWARM_LAB", "mine")
    assert re.fullmatch(r", as in `sudo env SWARM_LAB=mine \S*swarmctl lab down`", labs.sudo_advice())
    assert labs.command("down", "default").endswith("swarmctl lab down --name default")
