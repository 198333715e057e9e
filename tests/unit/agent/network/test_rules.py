"""From a view to the tables of a host and of a container."""

import copy
from dataclasses import replace

import pytest
from swarm.basics import names
from swarm.v1 import dispatcher_pb2 as dispatcher
from swarm.v1 import types_pb2 as types

from agent.network.container.rules import BridgeMacs, Rules, balancing, port_mappings, task_tables
from agent.network.host.rules import host_table, published_ports
from agent.network.incremental import ShardedDict
from agent.network.kernel.ruleset import NftTable
from agent.network.layout import node_zone
from agent.network.view import HostPort, NetworkView
from agent.network.wiring import Wiring, wire
from tests.support.agents.network_views import (
    BACKEND,
    CLOSED,
    INGRESS,
    attachment,
    endpoint,
    overlay,
    realised,
    service,
    view,
)

HTTP = types.PortConfig(published_port=8080, target_port=80)
DNS = types.PortConfig(published_port=5353, target_port=53, protocol=types.PORT_PROTOCOL_UDP)


def _wiring(seen: NetworkView, task: str = "t1", *networks: types.Network) -> Wiring:
    chosen = networks or (INGRESS, BACKEND)
    addresses = {INGRESS.id: "10.255.0.5", BACKEND.id: "10.0.16.5", CLOSED.id: "10.0.32.5"}
    return wire(task, [attachment(one, addresses[one.id]) for one in chosen], realised(seen), hostname="h")


def _tables(seen: NetworkView, wiring: Wiring) -> tuple[NftTable, ...]:
    return task_tables(wiring, balancing(seen), BridgeMacs()(seen))


def _full(serving: bool = True) -> NetworkView:
    return view(
        overlay(
            INGRESS,
            endpoint(INGRESS, "t1", "n1", "10.255.0.5", serving=serving),
            endpoint(INGRESS, "t2", "n2", "10.255.0.6", serving=serving),
            service(INGRESS, "web", "", ports=[HTTP, DNS]),
        ),
        overlay(
            BACKEND,
            endpoint(BACKEND, "t1", "n1", "10.0.16.5", serving=serving),
            endpoint(BACKEND, "t2", "n2", "10.0.16.6", serving=serving),
            service(BACKEND, "web", "10.0.16.2"),
        ),
        overlay(CLOSED),
    )


def test_the_default_route_leads_through_the_first_network_that_has_one() -> None:
    seen = _full()
    both = _wiring(seen, "t1", INGRESS, CLOSED, BACKEND)
    assert [(one.name, one.vni) for one in both.interfaces] == [("eth0", 4098), ("eth1", 4097), ("eth2", 4096)]
    assert both.default_route is both.interfaces[1]
    assert both.primary is both.interfaces[0]
    assert _wiring(seen, "t1", CLOSED, INGRESS).default_route.ingress  # type: ignore[union-attr]
    assert _wiring(seen, "t1", CLOSED).default_route is None
    assert Wiring.from_json(both.to_json()) == both


def test_published_ports_lead_to_serving_tasks() -> None:
    assert [(port.key, port.target, port.backends) for port in published_ports(_full(), {})] == [
        ("tcp . 8080 . 0.0.0.0/0", 80, ("10.255.0.5", "10.255.0.6")),
        ("udp . 5353 . 0.0.0.0/0", 53, ("10.255.0.5", "10.255.0.6")),
    ]
    assert {port.backends for port in published_ports(_full(serving=False), {})} == {()}


def test_a_packet_that_misses_the_backends_during_a_change_is_dropped_and_not_refused() -> None:
    seen = _full()
    of_host = host_table(published_ports(seen, {}), realised(seen).values(), {}, "n1")
    balancers = [chain for name, chain in of_host.chains.items() if name.startswith("port_")]
    assert balancers and all("dnat" in str(chain.rules[0]) and chain.rules[1:] == ("drop",) for chain in balancers)
    of_container, _ = _tables(seen, _wiring(seen))
    assert of_container.sets["vips"].elements == {"10.0.16.2": "jump vip_0a001002"}  # so that the packet comes back
    assert set(of_container.sets["served"].elements) == {"10.0.16.2"}
    assert {of_container.chains[name].rules[-1] for name in ("output_nat", "forward_nat")} == {"ip daddr @served drop"}


def test_a_port_without_a_task_refuses() -> None:
    seen = _full(serving=False)
    table = host_table(published_ports(seen, {}), realised(seen).values(), {}, "n1")
    assert set(table.sets["refused"].elements) == {"tcp . 8080 . 0.0.0.0/0", "udp . 5353 . 0.0.0.0/0"}
    assert not table.sets["ports"].elements


def test_a_port_is_open_and_refused_at_its_address_only() -> None:
    port = types.PortConfig(published_port=8080, target_port=80, host_ip="10.0.0.0/8")
    for serving, chosen in ((True, "ports"), (False, "refused")):
        tasks = endpoint(INGRESS, "t1", "n1", "10.255.0.5", serving=serving)
        seen = view(overlay(INGRESS, tasks, service(INGRESS, "web", "", ports=[port])))
        table = host_table(published_ports(seen, {}), realised(seen).values(), {}, "n1")
        found = {name: set(table.sets[name].elements) for name in ("ports", "refused")}
        assert found == {"ports": set(), "refused": set()} | {chosen: {"tcp . 8080 . 10.0.0.0/8"}}


def test_host_mode_leads_to_the_task_on_this_node_while_it_serves() -> None:
    port = types.PortConfig(published_port=9000, target_port=90, mode=types.PUBLISH_MODE_HOST)
    for serving, expected in ((True, ("10.0.16.5",)), (False, ())):
        seen = view(
            overlay(BACKEND, endpoint(BACKEND, "t1", "n1", "10.0.16.5", serving=serving)),
            host_ports=(HostPort("t1", port),),
        )
        (found,) = published_ports(seen, {"t1": _wiring(seen, "t1", BACKEND)})
        assert found.backends == expected


def test_a_port_moves_between_two_tasks_in_host_mode() -> None:
    """The task that goes is still listed beside the one that comes: the port belongs to the one that serves."""
    port = types.PortConfig(published_port=9000, target_port=90, mode=types.PUBLISH_MODE_HOST)
    seen = view(
        overlay(
            BACKEND,
            endpoint(BACKEND, "new", "n1", "10.0.16.6"),
            endpoint(BACKEND, "old", "n1", "10.0.16.5", serving=False),
        ),
        host_ports=(HostPort("new", port), HostPort("old", port)),
    )
    new = wire("new", [attachment(BACKEND, "10.0.16.6")], realised(seen), hostname="h")
    (found,) = published_ports(seen, {"old": _wiring(seen, "old", BACKEND), "new": new})
    assert found.backends == ("10.0.16.6",)


def test_internal_networks_are_not_translated_to_the_outside() -> None:
    seen = _full()
    rules = "\n".join(host_table((), realised(seen).values(), {}, "n1").chains["source_nat"].rules)
    assert "oifname != @bridges ip saddr { 10.0.16.0/20 } masquerade" in rules


def test_a_virtual_ip_without_a_task_is_refused_but_known() -> None:
    seen = _full(serving=False)
    table, _ = _tables(seen, _wiring(seen))
    assert not table.sets["vips"].elements and not table.sets["served"].elements
    assert set(table.sets["addresses"].elements) == {"10.0.16.2"}


def test_a_container_sees_the_virtual_ips_of_its_own_networks() -> None:
    seen = _full()
    table, departure = _tables(seen, _wiring(seen))
    assert set(table.sets["vips"].elements) == {"10.0.16.2"}
    assert departure.family == "netdev"
    (closed,) = _tables(seen, _wiring(seen, "t1", CLOSED))
    assert not closed.sets["vips"].elements
    assert "arrival_mark" not in closed.chains


def test_every_nodes_bridge_has_a_mark_and_a_zone() -> None:
    seen = _full()
    table, departure = _tables(seen, _wiring(seen))
    for number in (1, 2, 3):
        mac = names.bridge_mac(number)
        assert f"{mac} : 0x530000{number:02x}" in table.chains["arrival_mark"].rules[0]
        assert f"{mac} : {node_zone(number)}" in table.chains["arrival_zone"].rules[0]
        assert f"0x530000{number:02x} : {mac}" in departure.chains["egress"].rules[0]
    assert 0 < node_zone(65536) <= 65535


@pytest.mark.parametrize(("backends", "chains"), [(1, set()), (2, {"vip_0a001003"})])
def test_a_new_service_changes_one_chain_and_none_if_it_has_one_task(backends: int, chains: set[str]) -> None:
    wiring = _wiring(_full())
    before, _ = _tables(_full(), wiring)
    grown = view(
        *_full().overlays[:1],
        overlay(
            BACKEND,
            *_full().overlays[1].endpoints,
            *_full().overlays[1].services,
            service(BACKEND, "other", "10.0.16.3"),
            *(endpoint(BACKEND, f"o{n}", "n2", f"10.0.16.1{n}", service_id="other") for n in range(backends)),
        ),
    )
    after, _ = _tables(grown, wiring)
    assert {name for name in after.chains if after.chains[name] != before.chains.get(name)} == chains
    assert after.sets["sole_backends"].elements == ({} if chains else {"10.0.16.3": "10.0.16.10"})


def test_the_rules_for_tunnels_follow_the_data_path_port() -> None:
    seen = copy.deepcopy(_full())
    for each in seen.overlays:
        each.network.tunnel_port = 4242
    chains = host_table((), realised(seen).values(), {}, "n1").chains
    assert "udp dport 4242 ip saddr != @tunnel_ends drop" in chains["local_input"].rules
    for bridges in ("@bridges", '"swl*"', '"swbuild*"'):
        assert f"iifname {bridges} udp dport 4242 drop" in chains["from_containers"].rules


def test_containers_know_every_nodes_bridge_and_few_joins_change_them() -> None:
    peers, macs, known, changes = ShardedDict(), BridgeMacs(), {}, []
    for number in range(2, 3002):
        peers[f"n{number}"] = dispatcher.NodePeer(node_id=f"n{number}", number=number)
        before, known = known, macs(replace(view(), peers=peers))
        assert known[number] == names.bridge_mac(number)
        assert number <= len(known) < 1.25 * number + 32
        changes += [number] if known is not before else []
    assert [number for number in changes if number > 1500] == [1536, 1792, 2048, 2560]
    assert known.keys() >= set(range(1, 3002))


def test_a_mapped_port_has_its_own_rule_which_follows_the_backends() -> None:
    wiring, mapping = _wiring(_full()), types.PortMapping(protocol=types.PORT_PROTOCOL_UDP, port=53, target_port=5353)

    def rules(address: str) -> Rules:
        mapped = service(BACKEND, "web", "10.0.16.2", port_mappings=[mapping])
        seen = view(overlay(BACKEND, endpoint(BACKEND, "t2", "n2", address), mapped))
        return Rules(wiring, balancing(seen), {}, port_mappings(seen))

    first = rules("10.0.16.6")
    assert first.tables()[0].chains["vip_0a001002"].rules[0] == "udp dport 53 dnat to 10.0.16.6 : 5353"
    assert first.differs_only_in_backends(rules("10.0.16.6")) and not first.differs_only_in_backends(rules("10.0.16.7"))
