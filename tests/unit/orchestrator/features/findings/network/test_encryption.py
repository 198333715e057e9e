"""What `status` and `doctor` say about encryption."""

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.v1 import system_pb2 as system
from swarm.v1 import types_pb2 as types

from orchestrator.api.nodes import system as service
from orchestrator.features.findings.network.encryption import STEP_TIMEOUT, encryption_findings, mesh_progress
from orchestrator.features.findings.network.paths import blocked_path_findings, reported_blocked_paths
from tests.support.snapshots.findings import NOW, kinds, node, swarm

STEADY = 4


def nodes() -> list[types.Node]:
    made = [node("m1", manager=True), node("w1"), node("w2"), node("w3")]
    for number, one in enumerate(made, 1):
        one.number = number
        one.description.MergeFrom(types.NodeDescription(os="linux", address=f"10.0.0.{number}"))
        one.description.mesh.step = STEADY
        one.description.mesh.peer.keys.add(generation=1, public_key=b"key")
    return made


def cluster(*, enabled: bool = True, mesh: bool = True) -> types.Cluster:
    made = types.Cluster(id="c", mesh=types.Mesh(step=STEADY, path_mtu=1400) if mesh else None)
    made.spec.encryption.enabled = enabled
    return made


def test_wireguard_go_is_one_note_for_all_nodes() -> None:
    members = nodes()
    assert not list(encryption_findings(swarm(cluster(), *members), NOW))
    for one in members:
        one.description.mesh.userspace = True
    (found,) = encryption_findings(swarm(cluster(), *members), NOW)
    assert found.note and "m1, w1, w2, w3" in found.problem


def test_nodes_that_cannot_encrypt_count_only_while_there_is_a_mesh() -> None:
    _, w1, _, w3 = members = nodes()
    w1.description.mesh.CopyFrom(types.MeshStatus(step=STEADY, error="wireguard-go is missing; install it"))
    w3.description.mesh.step = 0
    (broken,) = encryption_findings(swarm(cluster(), *members), NOW)
    assert (broken.name, broken.advice) == ("w1", "node w1 advises: “install it”")
    progress = mesh_progress(swarm(cluster(), *members))
    assert progress and (progress.waiting_for, progress.unable) == (["w3"], ["w1"])
    assert not list(encryption_findings(swarm(cluster(enabled=False, mesh=False), *members), NOW))


def test_a_rotation_hangs_if_a_step_takes_long() -> None:
    rotating, members = cluster(), nodes()
    rotating.mesh.step = STEADY + 1
    rotating.mesh.stepped_at.CopyFrom(timestamp(NOW))
    members[0].description.mesh.step = STEADY + 1
    members[1].status.state = types.NODE_STATE_DOWN
    assert not list(encryption_findings(swarm(rotating, *members), NOW + 1))
    (found,) = encryption_findings(swarm(rotating, *members), NOW + STEP_TIMEOUT)
    assert found.problem.endswith("waits for w2, w3")
    rotating.mesh.step += 1
    (found,) = encryption_findings(swarm(rotating, *members), NOW + STEP_TIMEOUT)
    assert found.advice.startswith("open UDP port 7947")


def test_two_nodes_behind_nat_need_a_relay() -> None:
    relayed, members = cluster(), nodes()
    relayed.mesh.relay_id = "m1"
    members[2].behind_nat = members[3].behind_nat = True
    assert not list(encryption_findings(swarm(relayed, *members), NOW))
    members[0].status.state = types.NODE_STATE_DOWN
    assert kinds(list(encryption_findings(swarm(relayed, *members), NOW))) == ["warning  no-relay"]


def test_an_ipv6_tunnel_address_needs_an_encrypted_swarm_and_is_no_closed_port() -> None:
    m1, w1, w2, _ = members = nodes()
    w1.description.address = w2.description.address = "2001:db8::1"
    w2.description.data_path_address = "10.1.0.3"
    for target in ("w1", "w2"):
        m1.description.closed_paths.add(node_id=target, port=4789, protocol=types.PORT_PROTOCOL_UDP, error="no answer")
    plain = swarm(cluster(enabled=False, mesh=False), *members)
    (found,) = encryption_findings(plain, NOW)
    assert found.problem.endswith(": w1") and found.advice == "swarmctl swarm update --encrypted"
    (found,) = blocked_path_findings(plain, reported_blocked_paths(plain, NOW))
    assert "10.1.0.3:4789/udp" in found.problem
    assert not list(encryption_findings(swarm(cluster(), *members), NOW))


def test_status_names_the_ports_of_wireguard_once_for_a_node_that_is_cut_off() -> None:
    *others, w3 = members = nodes()
    for one in others:
        one.description.closed_paths.add(node_id="w3", port=4789, protocol=types.PORT_PROTOCOL_UDP)
        w3.description.closed_paths.add(node_id=one.id, port=4789, protocol=types.PORT_PROTOCOL_UDP)
    ingress = types.Network(id="i", spec=types.NetworkSpec(name="ingress", ingress=True), encrypted=True)
    snapshot = swarm(cluster(), ingress, *members)
    (found,) = blocked_path_findings(snapshot, reported_blocked_paths(snapshot, NOW))
    assert (found.name, found.problem) == ("w3", "has no WireGuard handshake with m1, w1, w2")
    assert "7947 and 7948" in found.advice and "4789" not in str(found)


class Agents:
    """Answers the calls of `doctor`. `largest` gives the bytes that pass between two addresses."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(service, "NodeSystemStub", lambda _: self)
        monkeypatch.setattr(service, "clock_findings", lambda *_: ())
        self.largest: Callable[[set[str]], int] = lambda _: 9000
        self.probed: set[str] = set()
        self.connected: set[str] = set()

    async def doctor(self, *objects: Any) -> list[str]:
        store: Any = SimpleNamespace(snapshot=lambda: swarm(*objects))
        unused: Any = SimpleNamespace(wall=lambda: NOW)
        serving = service.SystemService(store, lambda _: unused, clock=unused, ids=lambda: "id")
        response = await serving.Diagnose(system.DiagnoseRequest(), None)
        return [f"{one.name} {one.problem} → {one.advice}" for one in response.findings]

    async def Diagnose(self, *_: Any, **__: Any) -> system.NodeDiagnosis:
        return system.NodeDiagnosis()

    async def TryConnections(self, request: system.ConnectionsRequest, **_: Any) -> system.ConnectionsResponse:
        self.connected.update(request.addresses)
        return system.ConnectionsResponse(errors=[""] * len(request.addresses))

    async def ExchangeProbes(self, request: system.ProbesRequest, **_: Any) -> system.ProbesResponse:
        self.probed.update(request.peers.values())
        response = system.ProbesResponse()
        for id_, address in request.peers.items():
            largest = self.largest({address, request.mesh_address})
            response.received.add(node_id=id_, small=largest > 0, large=largest >= (request.mesh_mtu or 1500))
        return response


async def test_doctor_checks_handshakes_and_large_packets(monkeypatch: pytest.MonkeyPatch) -> None:
    agents, members = Agents(monkeypatch), nodes()
    members[3].behind_nat, members[3].description.address = True, "240.0.0.4"
    agents.largest = lambda _: 1320
    assert await agents.doctor(cluster(), *members) == []
    spare = {"10.0.0.1", "10.0.0.2", "10.0.0.3", "240.0.0.4"}
    assert agents.probed == {f"241.0.0.{number}" for number in (1, 2, 3, 4)} | spare
    assert agents.connected == {f"10.0.0.{number}:7946" for number in (1, 2, 3)}
    agents.largest = lambda ends: 0 if "241.0.0.2" in ends else 1319 if "241.0.0.4" in ends else 9000
    silent, cut = await agents.doctor(cluster(), *members)
    assert silent.startswith("w1 has no WireGuard handshake with m1, w2, w3 → open UDP ports 7947 and 7948")
    assert cut.startswith("w3 exchanges small encrypted packets with m1, w2,") and "--path-mtu" in cut


async def test_doctor_checks_the_port_of_the_next_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    agents = Agents(monkeypatch)
    agents.largest = lambda ends: 0 if "10.0.0.2" in ends else 9000
    (closed,) = await agents.doctor(cluster(), *nodes()[:2])
    assert closed.startswith("m1 gets no packets from w1 at UDP port 7947, which the next keys need")

    public, home = nodes()[:2]
    home.behind_nat = True
    agents.largest = lambda ends: 9000 if "" not in ends else 0  # nothing arrives outside the mesh
    (closed,) = await agents.doctor(cluster(), public, home)
    assert closed.startswith("m1 gets no packets from w1") and closed.endswith("the routers of hosts behind NAT")
    public.description.data_path_address = "10.9.0.1"
    assert await agents.doctor(cluster(), public, home) == []


def test_a_published_port_of_an_encrypted_network_is_plain_until_the_swarm_is_encrypted() -> None:
    closed = types.Network(id="closed", encrypted=True, spec={"name": "closed"})
    ingress = types.Network(id="ingress", spec={"name": "ingress", "ingress": True})
    task = {"networks": [{"network": "closed"}]}
    web = types.Service(id="web", spec={"name": "web", "task": task, "ports": [{"target_port": 80}]})
    services = web, types.Service(id="db", spec={"name": "db", "task": task})
    (found,) = encryption_findings(swarm(cluster(enabled=False), *nodes(), closed, ingress, *services), NOW)
    assert found.note and found.problem.endswith("encrypted networks: web")
    ingress.encrypted = True
    assert not list(encryption_findings(swarm(cluster(), *nodes(), closed, ingress, *services), NOW))


async def test_doctor_checks_both_paths_if_only_some_networks_are_encrypted(monkeypatch: pytest.MonkeyPatch) -> None:
    agents, members = Agents(monkeypatch), nodes()
    members[1].description.data_path_address = "10.1.0.2"
    members[2].description.mesh.CopyFrom(types.MeshStatus(step=STEADY, error="wireguard-go is missing"))
    members[3].description.address = "2001:db8::4"
    (unable,) = await agents.doctor(cluster(enabled=False), *members)
    assert unable.startswith("w2 cannot encrypt")
    assert agents.probed == {"10.0.0.1", "10.1.0.2", "10.0.0.3", "241.0.0.1", "241.0.0.2", "241.0.0.4"}
