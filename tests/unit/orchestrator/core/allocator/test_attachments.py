"""Addresses of the swarm's networks for standalone containers."""

from swarm.v1.types_pb2 import MeshStatus, Node, NodeDescription

from orchestrator.core.store import Create, Snapshot, Update, copy_of
from tests.support.snapshots.allocation import allocate, answers, ask, cluster, request, service, task


def test_a_container_keeps_its_address_as_long_as_its_node_asks_for_it() -> None:
    snap, _ = allocate(cluster(request("web")))
    (result,) = snap.nodes["n1"].attachments
    assert (result.attachment.network_id, result.attachment.address) == ("open", "10.7.0.2/29")
    assert result.attachment.mac == "02:42:0a:07:00:02" and list(result.attachment.aliases) == ["web", "alias"]
    assert not allocate(snap)[1]
    snap = ask(snap, request("db"), request("web"))
    assert answers(snap) == ["10.7.0.3/29", "10.7.0.2/29"]
    snap = ask(snap, request("db"))
    assert answers(snap) == ["10.7.0.3/29"]
    assert answers(ask(snap)) == []


def test_a_restarted_agent_asks_for_the_addresses_that_its_containers_have() -> None:
    snap, _ = allocate(cluster(request("web")))
    assert answers(ask(snap, request("web", "open", address="10.7.0.2"))) == ["10.7.0.2/29"]


def test_a_node_cannot_take_the_endpoint_of_another_nodes_container() -> None:
    snap, _ = allocate(cluster(request("web")))
    thief = Node(id="n0", description=NodeDescription(attachments=[request("web")]))
    snap, _ = allocate(snap.with_changes([Create(thief)]))
    (refused,) = snap.nodes["n0"].attachments
    assert refused.error.startswith("node n1 has a container with this id") and not refused.attachment.address
    assert answers(snap) == ["10.7.0.2/29"]


def test_no_task_gets_the_address_of_a_container() -> None:
    wanted = [request(f"c{number}") for number in range(4)]
    snap, _ = allocate(cluster(*wanted))
    taken = {address.partition("/")[0] for address in answers(snap)}
    snap = snap.with_changes([Create(obj) for obj in (*service("web", networks=("open",)), task(1))])
    snap, _ = allocate(snap)
    assert [vip.address for vip in snap.services["web"].virtual_ips] == ["10.7.0.6"] and "10.7.0.6" not in taken
    assert snap.tasks["web-t1"].status.message == 'network "front" has no free address'


def test_a_request_that_cannot_be_met_is_answered_with_the_reason() -> None:
    wanted = (
        request("a", "nothing"),
        request("b", "default"),
        request("c", address="10.7.0.1"),
        request("d", address="10.8.0.1"),
        request("e", address="x"),
    )
    unusable = "Address already in use, or not in network front: "
    assert answers(allocate(cluster(*wanted))[0]) == [
        "network nothing not found",
        "Could not attach to network default: it is not manually attachable; use a network that was created with --attachable",
        f"{unusable}10.7.0.1",
        f"{unusable}10.8.0.1",
        f"{unusable}x",
    ]


def test_a_refusal_has_its_kind() -> None:
    snap, _ = allocate(cluster(request("a", "nothing"), request("b", "default")))
    assert [result.error_kind for result in snap.nodes["n1"].attachments] == ["NotFound", "FailedPrecondition"]


def test_a_container_joins_an_encrypted_network_only_if_its_node_has_a_key() -> None:
    def reporting(snap: Snapshot, status: MeshStatus) -> Snapshot:
        node = copy_of(snap.nodes["n1"])
        node.description.CopyFrom(NodeDescription(os="linux", attachments=node.description.attachments, mesh=status))
        return allocate(snap.with_changes([Update(node)]))[0]

    snap = cluster(request("web"))
    assert snap.cluster is not None
    encrypted = copy_of(snap.cluster)
    encrypted.spec.encryption.enabled = True
    snap = snap.with_changes([Update(encrypted)])
    refusal = 'network "front" is encrypted, and this node cannot encrypt: '
    assert answers(reporting(snap, MeshStatus(error="no WireGuard"))) == [refusal + "no WireGuard"]

    snap = reporting(snap, MeshStatus())
    assert answers(snap) == [] and not allocate(snap)[1]
    snap = reporting(snap, MeshStatus(peer={"keys": [{"public_key": b"key"}]}))
    assert answers(snap) == ["10.7.0.2/29"]
    restarted = ask(reporting(snap, MeshStatus()), request("web", "open", address="10.7.0.2"))
    assert answers(restarted) == ["10.7.0.2/29"]
