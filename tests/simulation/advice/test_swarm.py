"""The advice about the swarm's settings, proxies and networks."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import Unavailable
from swarm.rules.feature_levels import RESTORED_LABEL
from swarm.v1 import types_pb2 as types
from swarm.v1.sources_pb2 import Source
from swarm.v1.teams_pb2 import Team

from agent.tasks.team_limits import NEARLY_FULL
from orchestrator.core.store import Create, Update, copy_of
from tests.support.simulations.advice.cases import (
    Case,
    advised,
    case,
    cases_of,
    change,
    check,
    follows,
    found,
    opened,
    start,
    swarm,
    with_volume,
)
from tests.support.simulations.control_plane.mesh_agents import MeshWorld
from tests.support.simulations.control_plane.migration import drop_defaults, migrate
from tests.support.simulations.control_plane.releases import routed_spec
from tests.support.simulations.control_plane.stacks import StackWorld
from tests.support.simulations.control_plane.world import World, service_spec

OLD_RECEIVER, NEW_RECEIVER = "https://chat.test/old", "https://chat.test/new"


def with_proxies(**proxy: Any) -> World:
    world = swarm(proxy={"constraints": ["node.id!=n1"]} | proxy)
    start(world, routed_spec(1))
    return world


@case("swarm:no-proxy", "--proxy-constraint", CONSTRAINT="node.id==n1")
@case("swarm:no-proxy", "--label-add", KEY="edge", VALUE="yes", NODE="n1")
def no_node_is_a_proxy() -> World:
    return with_proxies(constraints=["node.labels.edge==yes"])


@case("swarm:proxy-constraint", "--proxy-constraint", ID="n3")
def a_host_has_joined_under_the_name_of_the_proxy() -> World:
    world = with_proxies(constraints=["node.hostname==edge"])
    for node_id in ("n2", "n3"):
        change(world, world.snapshot.nodes[node_id], description={"hostname": "edge"})
    named = {"constraint": "node.hostname==edge", "node_ids": ["n2"], "successor_ids": ["n3"]}
    change(world, world.snapshot.cluster, named_proxies=[named])
    return world


@follows("swarm:proxy-constraint")
def test_proxies_that_choose_themselves_get_a_label(finding: str) -> None:
    world = with_proxies(constraints=["engine.labels.edge==yes"])
    change(world, world.snapshot.nodes["n2"], description={"engine_labels": {"edge": "yes"}})
    with opened(world) as terminal, advised(terminal, finding) as advice:
        advice.enter("--label-add", KEY="edge", VALUE="yes", NODE="n2")
        advice.enter("--proxy-constraint", KEY="edge", VALUE="yes")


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


@case("swarm:cleanup-waits", "--label-rm")
def the_cleanup_waits_after_an_upgrade() -> World:
    world = swarm()
    drop_defaults(world)
    migrate(world)
    return world


@case("swarm:no-team-limits", "--no-team-limits")
def teams_have_no_limits_after_an_upgrade() -> World:
    world = swarm()
    drop_defaults(world)
    world._api([Create(Team(id="t", spec={"name": "shop"}))])
    start(world, service_spec(1), "shop_web")
    migrate(world)
    return world


@follows("swarm:no-team-limits")
def test_running_tasks_keep_what_their_team_is_allowed_when_the_limits_come_on(finding: str) -> None:
    world = teams_have_no_limits_after_an_upgrade()
    with opened(world) as terminal:
        (before,) = world.snapshot.tasks
        assert not before.team_limits.egress.denied and not found(terminal, finding)[0].note
        with advised(terminal, finding) as advice:
            advice.enter("team update", CIDR="10.1.2.0/24", TEAM="shop")
            advice.enter("update --team-limits")
    (after,) = world.serving(before.service_id)
    assert after.id == before.id
    assert after.team_limits.egress.denied and after.team_limits.egress.allowed == ["10.1.2.0/24"]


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


class Quotas(World):
    """Volumes have 100 MiB. Agents report those whose tasks have a limit that is too near."""

    def round(self) -> None:
        for node in self.snapshot.nodes:
            changed = copy_of(node)
            del changed.description.limit_reports[:]
            for task in self.snapshot.tasks.on_node(node.id):
                if 0 < (limit := task.team_limits.volume_bytes) * NEARLY_FULL <= 100 << 20:
                    changed.description.limit_reports.add(
                        service_id=task.service_id, volume="shop_data", size_bytes=100 << 20, limit_bytes=limit
                    )
            if changed != node:
                self._api([Update(changed)])
        super().round()


@case("volume:size-limit", "--limit-volume-size", BYTES="1g")
def a_volume_has_reached_the_limit_of_its_team() -> World:
    world = Quotas(1, nodes=2)
    world._api([Create(Team(id="t", spec={"name": "shop", "limits": {"volume_bytes": 100 << 20}}))])
    start(world, with_volume(service_spec(1), "shop_data"), "shop_db")
    return world


@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)


def replace_receiver(finding: str, flags: str) -> list[str]:
    """The receiver stops to answer, and a service fails. Returns the URLs that get a message about that."""

    async def post(url: str, body: bytes) -> None:
        if url == OLD_RECEIVER:
            raise Unavailable("the receiver does not answer")
        told.extend([url] * (b"shop_web" in body))

    world, told = StackWorld(1, nodes=2), list[str]()
    world._api([Create(Team(id="t", spec={"name": "shop"}))])
    with opened(world) as terminal:
        terminal.enter(f"swarmctl swarm notify {flags} {OLD_RECEIVER}")
        terminal.lead(
            replace(terminal.leader.notifier, observer=terminal.api.observer, post=post, pause=asyncio.sleep).run()
        )
        start(world, service_spec(1, "bad"), "shop_web")
        world.run(120)
        with advised(terminal, finding) as advice:
            advice.enter("URL", URL=NEW_RECEIVER)
    return told


@follows("swarm:notifications")
def test_the_swarm_gets_another_receiver(finding: str) -> None:
    assert set(replace_receiver(finding, "")) == {NEW_RECEIVER}


@follows("team:notifications")
def test_a_team_gets_another_receiver(finding: str) -> None:
    assert set(replace_receiver(finding, "--team shop")) == {NEW_RECEIVER}
