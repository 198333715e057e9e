"""The advice about limits that are nearly reached."""

import secrets
from typing import Any
from unittest.mock import Mock

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import NotFound
from swarm.identity.peers import authorities
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import RemoveNodeVolumeRequest
from swarm.v1.plugins_pb2 import Plugin
from swarm.v1.sources_pb2 import Source
from swarm.v1.trust_pb2 import TrustRule

from orchestrator.client.session import Session
from orchestrator.core.identity.rotation import RotationFinisher
from orchestrator.core.images import publishing
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.findings.cluster import limits
from tests.support.images.holders import variant
from tests.support.simulations.advice.cases import advised, change, follows, opened, swarm
from tests.support.simulations.control_plane.stacks import StackWorld
from tests.support.simulations.control_plane.world import World


@follows("limit:near-limit")
@pytest.mark.parametrize(
    ("limit", "stored", "blanks"),
    [
        ("MAX_LOGINS", types.Login(id="l", spec={"name": "registry.test"}), {"REGISTRY": "registry.test"}),
        ("MAX_PLUGINS", Plugin(id="p", spec={"name": "nfs:latest"}), {"PLUGIN": "nfs:latest"}),
        ("MAX_RULES", TrustRule(id="t", spec={"name": "registry.test"}), {"RULE": "registry.test"}),
        ("MAX_SOURCES", Source(id="s", spec={"name": "shop", "url": "https://git.test/shop"}), {"STACK": "shop"}),
    ],
    ids=["logins", "plugins", "rules", "sources"],
)
def test_an_object_is_removed(
    finding: str, limit: str, stored: Any, blanks: dict[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, limit, 1)
    world = swarm()
    world._api([Create(stored)])
    with opened(world) as terminal, advised(terminal, finding) as advice:
        advice.enter(*blanks, **blanks)


@follows("limit:near-limit")
@pytest.mark.parametrize("limit", ["MAX_IMAGES", "MAX_NAMES"])
def test_an_image_is_removed(finding: str, limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, limit, 1)
    on_this_host = Mock(call=Mock(side_effect=NotFound("this host has no copy")))
    monkeypatch.setattr(Session, "images", lambda _: on_this_host)
    world = swarm()
    world._api([Create(types.Node(id="holder", number=99, status={"state": types.NODE_STATE_DOWN}))])  # it has no agent
    world._api(
        publishing.publish(
            world.snapshot, publishing.image_from_variants([variant("1", "holder")]), ["shop:1"], world.now
        )
    )
    with opened(world) as terminal, advised(terminal, finding) as advice:
        advice.enter("image rm", NAME="shop:1")


@follows("limit:near-limit")
def test_a_rotation_ends_all_certificates(finding: str) -> None:
    def renew() -> None:
        current = authorities(world.snapshot.cluster.ca.certificate_pem)[0]
        for node in world.snapshot.nodes:
            if node.description.certificate_authority != current:
                change(world, node, description={"certificate_authority": current})
        world.after(2, renew)

    world = StackWorld(1, nodes=2)
    issued = [
        {"name": "ci", "role": "admin", "serial": f"{n}", "expires_at": timestamp(world.now + 1e7)} for n in range(800)
    ]
    change(world, world.snapshot.cluster, certificates=issued)
    with opened(world) as terminal:
        renew()
        terminal.lead(
            RotationFinisher(
                world.store, terminal.leader.transactions, clock=world.clock, new_secret=secrets.token_hex
            ).run()
        )
        with advised(terminal, finding) as advice:
            advice.enter("--rotate")


class Volumes(World):
    def agent_remove(self, node: types.Node, request: RemoveNodeVolumeRequest) -> None:
        changed = copy_of(self.snapshot.nodes[node.id])
        changed.description.used_volumes.remove(types.UsedVolume(name=request.name))
        self._api([Update(changed)])


@follows("limit:near-limit")
def test_a_node_gets_fewer_volumes(finding: str) -> None:
    world = Volumes(1, nodes=2)
    with opened(world) as terminal:
        room = (
            int(limits.NEAR_LIMIT_SHARE * limits.reports.MAX_DESCRIPTION_BYTES)
            - world.snapshot.nodes["n2"].description.ByteSize()
        )
        reported = {"engine_labels": {"large": "x" * (room - 40)}, "used_volumes": [{"name": "v" * 60}]}
        change(world, world.snapshot.nodes["n2"], description=reported)
        with advised(terminal, finding) as advice:
            advice.enter("volume rm", NODE="n2", VOLUME="v" * 60)


def test_a_near_limit_is_a_problem(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_LOGINS", 5)
    for count, notes in (3, []), (4, [False]):
        world = swarm()
        world._api([Create(types.Login(id=f"{n}", spec={"name": f"{n}.test"})) for n in range(count)])
        assert [each.note for each in limits.limit_findings(world.snapshot, world.now)] == notes
