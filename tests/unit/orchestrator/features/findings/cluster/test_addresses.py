"""What `status` advises if a changed address has cut a node off."""

from dataclasses import replace

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import ADDRESS_LOST, AGENT_PORT
from swarm.v1 import types_pb2 as types

from orchestrator.core.dispatcher.leader.nodes import NodeReady, PendingNodeChanges
from orchestrator.features.findings import all_findings
from tests.support.snapshots.findings import DAY, NOW, managers, node, swarm, three


def advice(*objects, observed=None) -> dict[str, str]:
    found = all_findings(swarm(*objects), observed or managers("m1"), NOW)
    return {f"{each.name} {each.kind}": each.advice for each in found if each.name}


def silent(address: str = "192.168.1.5", *networks: str) -> types.Node:
    made = node("w1")
    made.status.state, made.description.address = types.NODE_STATE_DOWN, address
    made.description.host_networks.extend(networks)
    return made


def test_a_lost_address_explains_closed_paths_tunnels_and_an_unreachable_manager() -> None:
    m1, m2, m3 = three()
    m2.description.problems.add(kind=ADDRESS_LOST, problem="no longer has its address", advice="give it back")
    m2.status.unfit.fault.kind = m2.description.fault.kind = types.HostFault.KIND_TUNNELS
    m1.description.closed_paths.add(node_id="m2", port=AGENT_PORT, error="timed out")
    m2.description.closed_paths.add(node_id="m3", port=AGENT_PORT, error="timed out")
    found = advice(m1, m2, m3, observed=managers("m1", "m2", "m3", lost=["m2"]))
    assert found.keys() == {"m2 address-lost", "m2 unfit", "m2 unreachable"}
    assert all(each.endswith("give it back") for each in found.values())


@pytest.mark.parametrize(
    ("lost", "allowed", "source"),
    [
        (silent("192.168.1.5", "192.168.0.0/16", "192.168.1.0/24", "10.7.0.0/24"), [], "192.168.1.0/24"),
        (silent("192.168.1.5", "192.168.1.0/24"), ["192.168.1.0/24"], "ADDRESS"),
        (silent("8.0.0.5", "8.0.0.0/24"), [], "ADDRESS"),
        (silent("10.1.0.5", "10.0.0.0/8", "0.0.0.0/0", "; reboot"), [], "ADDRESS"),
    ],
)
def test_a_firewall_should_admit_at_most_a_private_subnet(lost: types.Node, allowed: list[str], source: str) -> None:
    cluster = types.Cluster(id="c", spec=types.ClusterSpec(firewall=True, allow_from=allowed))
    assert f"`swarmctl swarm update --allow-from {source}`" in advice(cluster, lost)["w1 down"]
    assert "--allow-from" not in advice(lost)["w1 down"]


@pytest.mark.parametrize(("moved_at", "is_told"), [(NOW - DAY - 5, True), (NOW - 2 * DAY, False)])
def test_a_node_that_was_not_heard_since_all_managers_moved_needs_their_addresses(
    moved_at: float, is_told: bool
) -> None:
    cluster, m1, intents = types.Cluster(id="c"), node("m1", manager=True), PendingNodeChanges()
    m1.description.address, m1.manager.address = "192.168.1.1", "192.168.1.9:2378"
    intents.put("m1", NodeReady("boot", types.NodeDescription(address="192.168.1.9")))
    before = swarm(cluster, m1)
    m1 = before.with_changes(intents.changes(before, moved_at)).nodes["m1"]
    lost = silent()
    lost.status.since.CopyFrom(timestamp(NOW - DAY))
    assert ("`swarmctl swarm rejoin 192.168.1.9` there" in advice(cluster, m1, lost)["w1 down"]) is is_told


def test_a_manager_that_has_moved_advises_a_recovery_only_last() -> None:
    observed = managers("m1", "m2", "m3", lost=["m2", "m3"])
    observed = replace(observed, consensus=replace(observed.consensus, leader_id="", moved_to="192.168.1.9:2378"))
    found = advice(*three(), observed=observed)["m2 unreachable"]
    assert found.index("swarmctl swarm rejoin 192.168.1.9 ADDRESS…") < found.index("swarm recover")
