"""The advice about the swarm's settings, proxies and networks."""

from __future__ import annotations

from typing import Any

import pytest
from swarm.clock import timestamp
from swarm.feature_levels import RESTORED_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.sources_pb2 import Source
from swarm.v1.teams_pb2 import Team

from orchestrator.store import Create
from tests.simulation.advice.cases import (
    Case,
    case,
    cases_of,
    change,
    check,
    start,
    swarm,
)
from tests.simulation.control_plane.mesh_agents import MeshWorld
from tests.simulation.control_plane.releases import routed_spec
from tests.simulation.control_plane.world import World, service_spec


def with_proxies(**proxy: Any) -> World:
    world = swarm(proxy={"constraints": ["node.id!=n1"]} | proxy)
    start(world, routed_spec(1))
    return world


@case("swarm:no-proxy", "--proxy-constraint", CONSTRAINT="node.id==n1")
@case("swarm:no-proxy", "--label-add", KEY="edge", VALUE="yes", NODE="n1")
def no_node_is_a_proxy() -> World:
    return with_proxies(constraints=["node.labels.edge==yes"])


@case("node:proxy-dns", "--label-add", IP="203.0.113.7")
def a_proxy_has_no_public_address() -> World:
    return with_proxies(constraints=["node.id==n2"], dns_names=["proxies.test"])


@case("node:address-excluded", "--proxy-constraint")
def a_proxy_is_behind_nat() -> World:
    world = with_proxies(addresses=["192.168.0.100"])
    change(world, world.snapshot.nodes["n2"], behind_nat=True)
    return world


class Elections(World):
    """Node `n2` takes the floating address when a service has a route."""

    def round(self) -> None:
        node = self.snapshot.nodes.get("n2")
        if self.snapshot.services.routed() and not node.description.proxy_addresses:
            change(self, node, description={"proxy_addresses": self.snapshot.cluster.spec.proxy.addresses})
        super().round()


@case("swarm:address-unheld", "--domain-add", DOMAIN="shop.test,port=80", SERVICE="web")
def no_service_has_a_route() -> World:
    world = Elections(1)
    change(
        world, world.snapshot.cluster, spec={"proxy": {"addresses": ["192.168.0.100"], "constraints": ["node.id==n2"]}}
    )
    start(world, service_spec(1))
    return world


@case("swarm:ipv6-unencrypted", "--encrypted")
def a_node_has_an_ipv6_address() -> World:
    world = MeshWorld(1, nodes=2)
    change(world, world.snapshot.nodes["n2"], description={"address": "2001:db8::2"})
    return world


@case("swarm:plain-ingress", "--encrypted")
def a_port_of_an_encrypted_service_is_published() -> World:
    world, spec = MeshWorld(1, nodes=2), service_spec(0, "good", 8080)
    network = types.Network(id="secret", spec={"name": "secret", "options": {"encrypted": ""}}, encrypted=True)
    world._api([Create(network)])
    spec.task.networks.add(network="secret")
    start(world, spec)
    return world


@case("swarm:standby", "swarm resume")
def a_swarm_was_restored() -> World:
    return swarm(labels={RESTORED_LABEL: "true"})


@case("swarm:no-team-limits", "--team-limits")
def teams_have_no_limits() -> World:
    world = swarm()
    world._api([Create(Team(id="t", spec={"name": "shop"}))])
    return world


@case("network:pools-exhausted", "network prune")
def the_pools_are_full() -> World:
    world = swarm(address_pools=["10.0.0.0/22"], subnet_prefix_length=24)
    for name in ("front", "back"):
        world.create_network(name)
    return world


@case("swarm:*", "cert issue", DIRECTORY="certificate")
def a_certificate_expires() -> World:
    world = swarm()
    issued = {"name": "ci", "role": "admin", "serial": "1", "expires_at": timestamp(world.now + 86400)}
    change(world, world.snapshot.cluster, certificates=[issued])
    return world


@case("source:paused", "source resume")
def a_source_is_paused() -> World:
    world = swarm()
    world._api([Create(Source(id="s", spec={"name": "shop", "url": "https://git.test/shop", "paused": True}))])
    return world


@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)
