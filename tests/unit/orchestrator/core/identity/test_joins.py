"""Hosts that join from behind NAT or with a data path address, and what the managers then store and refuse."""

import pytest
from swarm.basics.errors import FailedPrecondition, InvalidArgument
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import types_pb2 as types
from swarm.v1.enrolment_pb2 import JoinRequest

from orchestrator.api.forwarding.channels import agent_address
from orchestrator.core.allocator import Rotation, step
from orchestrator.core.dispatcher.leader.nodes import NodeReady, PendingNodeChanges
from orchestrator.core.identity.joins import check_host_may_join
from orchestrator.core.identity.membership import check_node_may_change_address, join_changes
from orchestrator.core.objects.networks import create_network
from orchestrator.core.store import Snapshot
from tests.support.managers.certificates import MANAGER, WORKER
from tests.support.managers.enrolment import beginning

HOME = "192.168.1.2"


def allocated(snapshot: Snapshot) -> Snapshot:
    return snapshot.with_changes(step(snapshot, (), 0.0, Rotation()).changes)


def swarm(*, encrypted: bool = True) -> Snapshot:
    """Its networks have no subnets yet."""
    return Snapshot().with_changes(beginning(types.ClusterSpec(encryption={"enabled": encrypted}), "192.0.2.1"))


def request(address: str = HOME, **fields: object) -> JoinRequest:
    return JoinRequest(**{"hostname": "h", "address": address, "feature_level": SUPPORTED, **fields})


def joined(snapshot: Snapshot, node_id: str, address: str = HOME, **options: object) -> Snapshot:
    changes = join_changes(
        snapshot, node_id=node_id, role=WORKER, hostname=node_id, address=address, availability=0, **options
    )
    return snapshot.with_changes(changes)


def described(snapshot: Snapshot, node_id: str, **fields: object) -> Snapshot:
    intents = PendingNodeChanges()
    intents.put(node_id, NodeReady("boot", types.NodeDescription(hostname=node_id, engine_version="1", **fields)))
    return snapshot.with_changes(intents.changes(snapshot, 0.0))


def test_nodes_behind_nat_have_their_address_in_the_mesh_whatever_they_report() -> None:
    snapshot = joined(joined(swarm(), "a", behind_nat=True), "b", behind_nat=True)
    assert [snapshot.nodes[each].description.address for each in "ab"] == ["240.0.0.2", "240.0.0.3"]
    check_node_may_change_address(snapshot, "a", "192.0.2.1", "203.0.113.9")
    reported = described(snapshot, "a", address="192.0.2.1", data_path_address="192.0.2.1").nodes["a"].description
    assert (reported.address, reported.data_path_address) == ("240.0.0.2", "")


def test_a_node_cannot_take_the_wireguard_key_of_another() -> None:
    def reporting(*keys: bytes) -> dict[str, object]:
        return {"peer": {"keys": [{"generation": number, "public_key": key} for number, key in enumerate(keys)]}}

    snapshot = described(joined(joined(swarm(), "a", "192.0.2.7"), "b", "192.0.2.8"), "a", mesh=reporting(b"A"))
    snapshot = described(snapshot, "b", mesh=reporting(b"B", b"A"))
    snapshot = described(snapshot, "a", mesh=reporting(b"A", b"next"))
    keys = [[key.public_key for key in snapshot.nodes[each].description.mesh.peer.keys] for each in "ab"]
    assert keys == [[b"A", b"next"], [b"B"]]


def test_only_nodes_behind_nat_call_other_agents_through_the_mesh() -> None:
    manager = swarm().nodes["m1"]
    assert agent_address(manager) == "192.0.2.1:7946"
    assert agent_address(manager, from_behind_nat=True) == "240.0.0.1:7946"


def test_only_workers_of_an_encrypted_swarm_join_from_behind_nat() -> None:
    check_host_may_join(swarm(), request(behind_nat=True), WORKER)
    with pytest.raises(FailedPrecondition, match="cannot be a manager behind NAT"):
        check_host_may_join(swarm(), request(behind_nat=True), MANAGER)
    with pytest.raises(FailedPrecondition, match="swarm update --encrypted"):
        check_host_may_join(swarm(encrypted=False), request(behind_nat=True), WORKER)


def test_a_home_inside_an_overlays_subnet_is_refused() -> None:
    with pytest.raises(FailedPrecondition, match=r"10\.0\.0\.7, which is inside .* its router"):
        check_host_may_join(allocated(swarm()), request("10.0.0.7", behind_nat=True), WORKER)


@pytest.mark.parametrize(
    "fields", [{"mesh": {"peer": {"local_address": "10.0.0.7"}}}, {"data_path_address": "10.0.0.7"}]
)
def test_the_allocator_avoids_the_other_addresses_of_hosts(fields: dict[str, object]) -> None:
    snapshot = allocated(described(swarm(), "m1", **fields))
    subnets = [network.subnet for network in snapshot.networks]
    assert all(subnets)
    assert not any(subnet.startswith("10.0.") for subnet in subnets)


@pytest.mark.parametrize("address", ["240.0.0.1", "241.0.0.9", "127.0.0.1"])
def test_no_host_claims_an_address_that_leads_elsewhere(address: str) -> None:
    with pytest.raises(InvalidArgument, match="--advertise-addr"):
        check_host_may_join(swarm(), request(address), WORKER)
    with pytest.raises(InvalidArgument, match="--data-path-addr"):
        check_host_may_join(swarm(), request(data_path_address=address), WORKER)


def test_a_data_path_on_ipv6_needs_encryption() -> None:
    check_host_may_join(swarm(), request(data_path_address="2001:db8::2"), WORKER)
    check_host_may_join(swarm(encrypted=False), request(data_path_address="172.16.0.3"), WORKER)
    with pytest.raises(FailedPrecondition, match="only encrypted tunnels can use IPv6"):
        check_host_may_join(swarm(encrypted=False), request(data_path_address="2001:db8::2"), WORKER)


@pytest.mark.parametrize(
    ("networks", "subnets"),
    [
        (["10.0.0.0/16", "10.0.0.1/32", "nonsense"], ["10.1.0.0/20", "10.1.16.0/20"]),
        (["10.0.0.0/9", "10.0.0.0/24", "10.128.7.0/24"], ["10.129.0.0/20", "10.129.16.0/20"]),
        (["10.0.0.0/8"], ["172.16.0.0/20", "172.16.16.0/20"]),
        (["10.0.0.0/8", "172.16.0.0/12", "10.0.0.1/32"], ["10.0.16.0/20", "10.0.32.0/20"]),
    ],
)
def test_the_allocator_avoids_the_networks_of_hosts(networks: list[str], subnets: list[str]) -> None:
    snapshot = allocated(described(swarm(), "m1", host_networks=networks))
    assert sorted(network.subnet for network in snapshot.networks) == subnets


def test_a_user_may_take_a_part_of_a_summary_route_but_no_network_of_a_host() -> None:
    snapshot = described(swarm(), "m1", host_networks=["10.0.0.0/8", "10.5.0.0/16"])
    assert create_network(snapshot, types.NetworkSpec(name="a", subnet="10.6.0.0/24"), ids=lambda: "a")
    with pytest.raises(InvalidArgument, match=r'overlaps 10.5.0.0/16, a network of node "m1"'):
        create_network(snapshot, types.NetworkSpec(name="a", subnet="10.5.3.0/24"), ids=lambda: "a")


def test_a_host_behind_one_to_one_nat_needs_its_router_and_an_address_of_its_own() -> None:
    snapshot = allocated(described(swarm(), "m1"))
    check_host_may_join(snapshot, request("203.0.113.5", local_address="172.31.5.5"), MANAGER)
    with pytest.raises(FailedPrecondition, match=r"10\.0\.0\.77, which is inside .* its router"):
        check_host_may_join(snapshot, request("203.0.113.5", local_address="10.0.0.77"), MANAGER)
    with pytest.raises(FailedPrecondition, match='which node "m1" has'):
        check_host_may_join(snapshot, request("192.0.2.1", local_address="172.31.5.5"), WORKER)
