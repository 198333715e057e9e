"""Which ports and addresses a host uses on IPv6."""

from ipaddress import IPv4Address
from pathlib import Path

from swarm.specs.networking.ports import describe, published
from swarm.v1.dispatcher_pb2 import AssignedObject, ServiceEndpoint

from agent.network.ipv6 import addresses
from agent.network.ipv6.listeners import CLIENT_ADDRESS, OUTSIDE_SOURCE, PortListener, ipv4_side, listeners, source_for
from agent.node import ipv6_ports
from agent.node.options import parse
from agent.session.old_assignments import joined


def test_a_port_with_an_ipv4_address_is_never_relayed_and_one_with_an_ipv6_address_always() -> None:
    ports = [("tcp", 1, ""), ("tcp", 2, "127.0.0.1"), ("udp", 3, "10.0.0.0/8"), ("udp", 4, "::1")]
    assert listeners(ports, on_all=False) == [PortListener("udp", 4, "::1")]
    assert listeners(ports, on_all=True) == [PortListener("tcp", 1), PortListener("udp", 4, "::1")]


def test_each_ipv6_address_has_a_loopback_address_of_its_own() -> None:
    sides = {ipv4_side(address) for address in ("::", "::1", "2001:db8::1", "2001:db8::2")}
    assert len(sides - {"127.0.0.1"}) == 4 and all(IPv4Address(one).is_loopback for one in sides)
    assert [ipv4_side(one) for one in ("", "192.0.2.1")] == ["", "192.0.2.1"]


def test_only_the_host_itself_keeps_a_private_address() -> None:
    assert {source_for(client) for client in ("2001:db8::1", "fd00::1", "fe80::1%eth0")} == {OUTSIDE_SOURCE}
    assert source_for("::1") == "127.0.0.1"
    seen = IPv4Address(CLIENT_ADDRESS)
    assert seen.is_global and not (seen.is_private or seen.is_reserved or seen.is_multicast)


def test_a_port_with_an_ipv6_address_is_read_from_the_field_that_level_10_stored() -> None:
    ports = published("[2001:DB8:0::1]:8080:80")
    assert describe(ports) == "[2001:db8::1]:8080->80/tcp"
    whole = AssignedObject(service=ServiceEndpoint(ports=ports))
    assert joined(AssignedObject(service=ServiceEndpoint(), ipv6_ports=ports)) == whole == joined(whole)


def test_only_a_new_host_opens_its_ports_on_ipv6_by_itself(tmp_path: Path) -> None:
    def opens(state: Path, *flags: str) -> bool:
        state.mkdir(exist_ok=True)
        ipv6_ports.store_default(state)
        return parse(["--state-dir", str(state), *flags]).ipv6_ports

    new, member, alone = (tmp_path / name for name in ("new", "member", "alone"))
    assert opens(new) and not opens(new, "--ipv6-ports=off")
    (alone / "engine/containers/1").mkdir(parents=True)
    member.mkdir()
    for state in (new, member):
        (state / "node.json").touch()
    assert opens(new) and not opens(member) and not opens(alone)
    (member / "node.json").unlink()
    assert not opens(member) and opens(member, "--ipv6-ports=on")


def test_only_lasting_addresses_and_real_default_routes_count(tmp_path: Path) -> None:
    assert (addresses.stable_addresses(tmp_path), addresses.default_routes(tmp_path)) == ([], [])
    rows = (
        ("0000", "10 80 lo"),
        ("fe80", "20 80 eth0"),
        ("fd00", "00 80 eth0"),
        ("2a00", "00 01 eth0"),
        ("2a01", "00 00 eth1"),
    )
    (tmp_path / "if_inet6").write_text("".join(f"{start}{1:028x} 02 40 {rest}\n" for start, rest in rows))
    assert addresses.stable_addresses(tmp_path) == [("2a01::1", "eth1"), ("fd00::1", "eth0")]
    zero = "0" * 32
    routes = (("40", "00000100", "eth0"), ("00", "00000400", "eth1"), ("00", "ffffffff", "lo"))
    (tmp_path / "ipv6_route").write_text(
        "".join(f"{zero} {n} {zero} 00 {zero} {metric} 1 0 3 {name}\n" for n, metric, name in routes)
    )
    assert addresses.default_routes(tmp_path) == [(1024, "eth1")]
