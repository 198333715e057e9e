"""Nodes, networks, the swarm itself, certificates, information: what is asked and what is printed."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from swarm.basics.errors import Conflict, FailedPrecondition, InUse, ManagerLocked, NotFound
from swarm.rules.feature_levels import SUPPORTED
from swarm.v1 import control_pb2 as control
from swarm.v1 import node_pb2 as node
from swarm.v1 import types_pb2 as types

from orchestrator.cli.commands import nodes
from orchestrator.cli.commands.swarm import ca
from tests.support.cli.responses import host
from tests.support.cli.scripted import Result, Script, VirtualTime

Run = Callable[..., Result]


def test_nodes_show_leader_reachability_and_the_one_that_answers(script: Script, swarmctl: Run) -> None:
    gone = host("m2", types.NODE_ROLE_MANAGER)
    gone.status.state = types.NODE_STATE_DOWN
    drained = host("w1")
    drained.spec.availability = types.AVAILABILITY_DRAIN
    script.answers["ListNodes"] = control.ListNodesResponse(
        nodes=[drained, gone, host("m1", types.NODE_ROLE_MANAGER)],
        leader_id="m1-id",
        members=[
            control.RaftMemberInfo(node_id="m1-id", reachable=True, leader=True),
            control.RaftMemberInfo(node_id="m2-id", reachable=False),
        ],
    )
    script.answers["GetInfo"] = control.GetInfoResponse(node_id="m1-id")
    assert swarmctl("node", "ls").lines == [
        "ID        HOSTNAME   STATUS   AVAILABILITY   MANAGER STATUS   ENGINE VERSION   ADDRESS",
        "m1-id *   m1         Ready    Active         Leader           0.1.0            10.0.0.1",
        "m2-id     m2         Down     Active         Unreachable      0.1.0            10.0.0.1",
        "w1-id     w1         Ready    Drain                           0.1.0            10.0.0.1",
    ]
    found = json.loads(swarmctl("node", "ls", "--format", "full").out)
    assert [(one["description"]["hostname"], one["manager_status"]) for one in found] == [
        ("m1", "Leader"),
        ("m2", "Unreachable"),
        ("w1", None),
    ]
    assert swarmctl("node", "ls", "-q").lines == ["m1-id", "m2-id", "w1-id"]


@pytest.mark.parametrize(
    "words",
    [
        ("service", "ls"), ("service", "ps", "web"), ("service", "inspect", "--pretty", "web"), ("node", "ls"),
        ("node", "inspect", "m1"), ("node", "ps", "m1"), ("network", "ls"), ("network", "inspect", "backend"),
    ],
)  # fmt: skip
def test_stale_reads_ask_for_them_and_say_how_old_they_may_be(
    script: Script, swarmctl: Run, words: tuple[str, ...]
) -> None:
    replica = control.Replica(node_id="m2", index=42)
    script.answers.update(
        GetInfo=control.GetInfoResponse(node_id="m2"),
        ListServices=control.ListServicesResponse(replica=replica),
        GetService=control.GetServiceResponse(replica=replica),
        ListTasks=control.ListTasksResponse(replica=replica),
        ListNodes=control.ListNodesResponse(replica=replica),
        GetNode=control.GetNodeResponse(replica=replica),
        ListNetworks=control.ListNetworksResponse(replica=replica),
        GetNetwork=control.GetNetworkResponse(replica=replica),
    )
    result = swarmctl(*words, "--stale")
    assert result.code == 0
    assert "at index 42" in result.err and "knows no leader" in result.err
    assert all(request.stale for method, request in script.requests if method != "GetInfo")
    script.requests.clear()
    swarmctl(*words)
    assert not any(request.stale for method, request in script.requests if method != "GetInfo")


def test_a_node_changes_in_what_is_named_only(script: Script, swarmctl: Run) -> None:
    read = host("w1")
    read.spec.labels.update({"keep": "1", "old": "2"})
    script.answers["GetNode"] = control.GetNodeResponse(node=read)
    script.answers["UpdateNode"] = [Conflict("moved"), control.UpdateNodeResponse(node=read)]
    result = swarmctl(
        "node", "update", "--availability", "drain", "--label-add", "zone=a", "--label-rm", "old", "w1"
    )  # fmt: skip
    assert (result.code, result.out) == (0, "w1\n")
    request = script.asked("UpdateNode")[-1]
    assert request.reference == "w1-id"
    assert request.version == 4
    assert request.spec.availability == types.AVAILABILITY_DRAIN
    assert request.spec.desired_role == types.NODE_ROLE_WORKER
    assert dict(request.spec.labels) == {"keep": "1", "zone": "a"}


def test_bad_node_settings_are_refused_here(script: Script, swarmctl: Run) -> None:
    assert swarmctl("node", "update", "--availability", "gone", "w1").code == 2
    assert swarmctl("node", "update", "--role", "boss", "w1").code == 2
    assert not script.requests


def test_promote_and_demote(script: Script, swarmctl: Run) -> None:
    script.answers["GetNode"] = control.GetNodeResponse(node=host("w1"))
    script.answers["UpdateNode"] = control.UpdateNodeResponse()
    assert swarmctl("node", "promote", "w1").out == "Node w1 promoted to a manager.\n"
    assert script.only("UpdateNode").spec.desired_role == types.NODE_ROLE_MANAGER
    assert swarmctl("node", "demote", "w1").out == "Node w1 is already a worker.\n"


def demotion(*steps: tuple[int, int]) -> list[control.GetNodeResponse]:
    """What the managers answer while m2 is demoted: its role, and the role as the host knows it."""
    answers = []
    for role, known in steps:
        node = host("m2", role)
        node.spec.desired_role = types.NODE_ROLE_WORKER
        node.description.role = known  # type: ignore[assignment]
        answers.append(control.GetNodeResponse(node=node))
    return answers


@pytest.mark.parametrize("command", [("demote",), ("update", "--role", "worker")])
def test_a_demotion_waits_until_the_role_has_changed_and_the_host_knows_it(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch, command: tuple[str, ...]
) -> None:
    monkeypatch.setattr(nodes, "time", VirtualTime())
    worker, manager = types.NODE_ROLE_WORKER, types.NODE_ROLE_MANAGER
    first, *later = demotion((manager, manager), (manager, manager), (worker, manager), (worker, worker))
    first.node.spec.desired_role = manager
    script.answers["GetNode"] = [first, *later]
    script.answers["UpdateNode"] = control.UpdateNodeResponse(node=first.node)
    assert swarmctl("node", *command, "m2").code == 0
    assert len(script.asked("GetNode")) == 4


def test_a_demotion_fails_if_another_user_promotes_the_node_again(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "time", VirtualTime())
    monkeypatch.setattr(nodes, "last_author", lambda *_: "bob")
    script.answers["GetNode"] = control.GetNodeResponse(node=host("m2", types.NODE_ROLE_MANAGER))
    script.answers["UpdateNode"] = control.UpdateNodeResponse(node=host("m2", types.NODE_ROLE_MANAGER))
    result = swarmctl("node", "demote", "m2")
    assert result.code == 4 and "bob promoted node m2 again" in result.err


def test_a_demotion_that_takes_long_is_not_waited_for_for_ever(
    script: Script, swarmctl: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nodes, "time", VirtualTime())
    [stays] = demotion((types.NODE_ROLE_MANAGER, types.NODE_ROLE_MANAGER))
    script.answers["GetNode"] = stays
    script.answers["UpdateNode"] = control.UpdateNodeResponse(node=stays.node)
    result = swarmctl("node", "demote", "m2")
    assert result.code == 0
    assert "Node m2 is still a manager after 30 s" in result.err


def test_the_manager_that_is_asked_is_demoted_last(script: Script, swarmctl: Run) -> None:
    def get(request: control.GetRequest) -> Any:
        if request.reference == "gone":
            return NotFound('node "gone" does not exist')
        found = host(request.reference.removesuffix("-id"))
        found.spec.desired_role = types.NODE_ROLE_MANAGER
        return control.GetNodeResponse(node=found)

    script.answers["GetInfo"] = control.GetInfoResponse(node_id="m1-id")
    script.answers["GetNode"] = get
    script.answers["UpdateNode"] = control.UpdateNodeResponse()
    for own in ("m1", "m1-id", "self"):
        result = swarmctl("node", "demote", own, "gone", "m2")
        assert result.code == 3
        assert result.lines == ["Node m2 demoted to a worker.", f"Node {own} demoted to a worker."]


def test_node_ps_of_itself_and_rm(script: Script, swarmctl: Run) -> None:
    script.answers["GetInfo"] = control.GetInfoResponse(node_id="m1-id")
    script.answers["GetNode"] = control.GetNodeResponse(node=host("m1"))
    script.answers["ListTasks"] = control.ListTasksResponse()
    assert swarmctl("node", "ps").code == 0
    assert script.only("GetNode").reference == "m1-id"
    assert script.only("ListTasks").filters[0] == control.Filter(key="node", value="m1-id")
    script.answers["RemoveNode"] = FailedPrecondition('node "w1" is not down; stop it first or use --force')
    assert swarmctl("node", "rm", "w1").code == 10
    script.answers["RemoveNode"] = control.RemoveNodeResponse(warnings=["its volumes are lost"])
    done = swarmctl("node", "rm", "--force", "w1")
    assert (done.out, done.err) == ("w1\n", "Warning: its volumes are lost\n")
    assert script.asked("RemoveNode")[-1].force


def test_node_inspect(script: Script, swarmctl: Run) -> None:
    script.answers["GetNode"] = control.GetNodeResponse(node=host("w1"))
    script.answers["ListNodes"] = control.ListNodesResponse()
    assert json.loads(swarmctl("node", "inspect", "w1").out)[0]["status"]["state"] == "ready"
    assert swarmctl("node", "inspect", "-f", "{{.ManagerStatus}} {{.Spec.Role}}", "w1").lines == ["<no value> worker"]
    members = [control.RaftMemberInfo(node_id="w1-id", reachable=True, leader=True)]
    script.answers["ListNodes"] = control.ListNodesResponse(members=members, leader_id="w1-id")
    assert " State:              Ready" in swarmctl("node", "inspect", "--pretty", "w1").lines
    manager = host("w1", types.NODE_ROLE_MANAGER)
    manager.manager.address = "10.0.0.1:2378"
    script.answers["GetNode"] = control.GetNodeResponse(node=manager)
    assert " Status:             Leader" in swarmctl("node", "inspect", "--pretty", "w1").lines
    fields = "{{.ManagerStatus.Leader}} {{.ManagerStatus.Reachability}} {{.ManagerStatus.Addr}} {{.Status.Addr}}"
    assert swarmctl("node", "inspect", "-f", fields, "w1").lines == ["true reachable 10.0.0.1:2377 10.0.0.1"]


def test_networks(script: Script, swarmctl: Run) -> None:
    script.answers["CreateNetwork"] = control.CreateNetworkResponse(network=types.Network(id="net1"))
    result = swarmctl(
        "network", "create", "-d", "overlay", "--subnet", "10.9.0.0/24", "--gateway", "10.9.0.1", "--internal",
        "--attachable", "--label", "a=1", "-o", "mtu=1400", "-o", "x=y", "backend",
    )  # fmt: skip
    assert result.out == "net1\n"
    assert result.err.count("no effect") == 1 and "Warning: the option 'x' has no effect" in result.err
    assert script.only("CreateNetwork").spec == types.NetworkSpec(
        name="backend", driver="overlay", subnet="10.9.0.0/24", gateway="10.9.0.1", internal=True, attachable=True,
        labels={"a": "1"}, mtu=1400, options={"x": "y"},
    )  # fmt: skip
    network = types.Network(id="netnetnetnet1", spec=types.NetworkSpec(name="backend"), subnet="10.9.0.0/24", vni=7)
    script.answers["ListNetworks"] = control.ListNetworksResponse(networks=[network])
    assert swarmctl("network", "ls").lines == [
        "NETWORK ID     NAME      DRIVER    SCOPE   SUBNET        ENCRYPTED",
        "netnetnetnet   backend   overlay   swarm   10.9.0.0/24   no",
    ]
    task = types.Task(service_name="web", slot=1)
    task.attachments.add(network_id="netnetnetnet1", address="10.9.0.5/24")
    script.answers["GetNetwork"] = control.GetNetworkResponse(network=network, tasks=[task])
    assert json.loads(swarmctl("network", "inspect", "backend").out)[0]["network"]["vni"] == 7
    assert " web.1:              10.9.0.5/24" in swarmctl("network", "inspect", "--pretty", "backend").lines
    form = "{{.Name}} {{.Scope}} {{range .IPAM.Config}}{{.Subnet}}{{end}}"
    assert swarmctl("network", "inspect", "-f", form, "backend").lines == ["backend swarm 10.9.0.0/24"]
    script.answers["RemoveNetwork"] = control.RemoveResponse()
    assert swarmctl("network", "rm", "backend").out == "backend\n"
    assert script.only("RemoveNetwork").request_id


def test_unused_networks_are_removed(script: Script, swarmctl: Run) -> None:
    networks = [types.Network(id=name, spec=types.NetworkSpec(name=name)) for name in ("free", "used", "ingress")]
    script.answers["ListNetworks"] = control.ListNetworksResponse(networks=networks)
    refusals = {"used": InUse('network "used" is used'), "ingress": FailedPrecondition("belongs to the swarm")}
    script.answers["RemoveNetwork"] = lambda request: refusals.get(request.reference, control.RemoveResponse())
    assert swarmctl("network", "prune", "--force").lines == ["free"]


def test_a_missing_network_is_no_error_with_force(script: Script, swarmctl: Run) -> None:
    script.answers["RemoveNetwork"] = NotFound("no such network")
    assert swarmctl("network", "rm", "gone").code != 0
    assert swarmctl("network", "rm", "--force", "gone").code == 0


@pytest.mark.parametrize(
    "words",
    [["--subnet", "a", "--subnet", "b"], ["--scope", "local"], ["-o", "mtu=x"], ["-d", "bridge", "-o", "encrypted"]],
)
def test_bad_network_flags(script: Script, swarmctl: Run, words: list[str]) -> None:
    assert swarmctl("network", "create", *words, "n").code == 2
    assert not script.requests


def test_a_forced_new_cluster_says_that_settings_have_no_effect(script: Script, swarmctl: Run) -> None:
    script.answers["Recover"] = node.RecoverResponse(node_id="n1")
    assert not swarmctl("swarm", "init", "--force-new-cluster").err
    assert "keeps its settings" in swarmctl("swarm", "init", "--force-new-cluster", "--task-history-limit=7").err


def test_init_prints_how_to_join(script: Script, swarmctl: Run) -> None:
    script.answers["Init"] = node.InitResponse(
        node_id="n1", worker_token="SWMTKN-w", manager_token="SWMTKN-m", address="10.0.0.1:2377"
    )
    result = swarmctl(
        "swarm", "init", "--advertise-addr", "10.0.0.1", "--task-history-limit", "2", "--cert-expiry", "48h",
        "--default-addr-pool", "10.8.0.0/16", "--default-addr-pool-mask-length", "24", "--default-registry", "r:5000",
        "--availability", "drain",
    )  # fmt: skip
    assert result.code == 0, result.err
    assert "    swarmctl swarm join --token SWMTKN-w 10.0.0.1:2377" in result.lines
    request = script.only("Init")
    assert request.advertise_address == "10.0.0.1"
    assert request.availability == types.AVAILABILITY_DRAIN
    assert request.spec.task_history_limit == 2
    assert request.spec.node_certificate_validity.seconds == 48 * 3600
    assert (list(request.spec.address_pools), request.spec.subnet_prefix_length) == (["10.8.0.0/16"], 24)
    assert request.spec.default_registry == "r:5000"


@pytest.mark.parametrize(("flags", "encrypted"), [((), True), (("--encrypted",), True), (("--no-encrypted",), False)])
def test_init_encrypts_unless_told_otherwise(
    script: Script, swarmctl: Run, flags: tuple[str, ...], encrypted: bool
) -> None:
    script.answers["Init"] = node.InitResponse(node_id="n1", address="10.0.0.1:2377")
    assert ("7947 and 7948" in swarmctl("swarm", "init", *flags).out) == encrypted
    request = script.only("Init")
    assert (request.spec.encryption.enabled, request.never_encrypt) == (encrypted, not encrypted)


def test_join_takes_the_token_from_a_file_too(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    (tmp_path / "token").write_text("SWMTKN-w\n")
    script.answers["Join"] = node.LocalState(state="active", role=types.NODE_ROLE_WORKER)
    result = swarmctl("swarm", "join", "--token", f"@{tmp_path}/token", "10.0.0.1", "10.0.0.2:2377")
    assert result.out == "This node joined a swarm as a worker.\n"
    assert script.only("Join").token == "SWMTKN-w"
    assert list(script.only("Join").addresses) == ["10.0.0.1", "10.0.0.2:2377"]


def test_join_tokens(script: Script, swarmctl: Run) -> None:
    tokens = control.GetJoinTokensResponse(worker="W", manager="M", addresses=["a:2377", "b:2377"])
    script.answers["GetJoinTokens"] = script.answers["RotateJoinToken"] = tokens
    assert swarmctl("swarm", "join-token", "-q", "worker").out == "W\n"
    assert swarmctl("swarm", "join-token", "manager").lines[-1] == "    swarmctl swarm join --token M a:2377 b:2377"
    assert swarmctl("swarm", "join-token", "--rotate", "worker").lines[0].startswith("Successfully rotated")
    assert script.only("RotateJoinToken").role == types.NODE_ROLE_WORKER
    assert swarmctl("swarm", "join-token", "boss").code == 2


def test_leave_update_and_ca(script: Script, swarmctl: Run) -> None:
    script.answers["Leave"] = node.LocalState()
    assert swarmctl("swarm", "leave", "--force").code == 0
    assert script.only("Leave").force
    cluster = types.Cluster(meta=types.Meta(version=3), spec=types.ClusterSpec(name="default", labels={"a": "1"}))
    cluster.ca.certificate_pem = b"-----BEGIN CERTIFICATE-----\nca\n-----END CERTIFICATE-----\n"
    script.answers["GetCluster"] = control.GetClusterResponse(cluster=cluster)
    script.answers["UpdateCluster"] = control.UpdateClusterResponse()
    assert swarmctl("swarm", "update", "--dispatcher-heartbeat", "5s", "--label-add", "b=2").code == 0
    request = script.only("UpdateCluster")
    assert (request.version, request.spec.heartbeat_period.seconds) == (3, 5)
    assert dict(request.spec.labels) == {"a": "1", "b": "2"}
    assert request.spec.name == "default"
    assert swarmctl("swarm", "ca").out == cluster.ca.certificate_pem.decode()


def test_a_certificate_is_made_of_a_key_that_stays_here(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import load_pem_private_key

    script.answers["IssueCertificate"] = control.IssueCertificateResponse(certificate_pem=b"cert", ca_pem=b"ca")
    target = tmp_path / "tls"
    result = swarmctl("cert", "issue", "alice", "--role", "viewer", "-o", str(target))
    assert result.code == 0, result.err
    request = script.only("IssueCertificate")
    assert (request.role, request.name) == ("viewer", "alice")
    signed = x509.load_pem_x509_csr(request.csr_pem)
    key = load_pem_private_key((target / "node.key").read_bytes(), None)
    assert signed.public_key() == key.public_key()
    assert signed.is_signature_valid
    assert b"PRIVATE" not in request.SerializeToString()
    assert (target / "node.key").stat().st_mode & 0o777 == 0o600
    assert ((target / "node.pem").read_bytes(), (target / "ca.pem").read_bytes()) == (b"cert", b"ca")
    again = swarmctl("cert", "issue", "alice", "-o", str(target))
    assert again.code == 4
    assert len(script.asked("IssueCertificate")) == 1


def test_the_ca_is_rotated_and_the_progress_shown(
    script: Script, swarmctl: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ca, "time", VirtualTime())
    new, old = "-----BEGIN CERTIFICATE-----\nnew\n-----END CERTIFICATE-----\n", "-----BEGIN CERTIFICATE-----\nold\n"
    cluster = types.Cluster(ca=types.CertificateAuthorityState(certificate_pem=(new + old).encode()))
    under_way = [
        control.GetClusterResponse(
            cluster=cluster, rotation=control.RotationProgress(nodes=3, renewed=done, waiting_for=names)
        )
        for done, names in ((1, ["w1", "w2"]), (2, ["w2"]))
    ]
    idle = control.GetClusterResponse(cluster=cluster)  # each command first checks the feature level
    script.answers["GetCluster"] = [idle, *under_way, *[idle] * 3]
    ann = types.IssuedCertificate(name="ann", role="admin")
    script.answers["RotateAuthority"] = control.RotateAuthorityResponse(ending=[ann])
    result = swarmctl("swarm", "ca", "--rotate")
    assert (result.code, result.out) == (0, new)
    assert "refused once the rotation is complete: ann (admin)" in result.err
    assert "1 of 3 nodes have a certificate of the new CA; waiting for w1, w2\n2 of 3 nodes" in result.err
    (tmp_path / "ca.pem").write_text("own")
    (tmp_path / "ca.key").write_text("key")
    files = "--ca-cert", str(tmp_path / "ca.pem"), "--ca-key", str(tmp_path / "ca.key")
    assert swarmctl("swarm", "ca", "--rotate", "--detach", *files).code == 0
    assert script.asked("RotateAuthority")[1].private_key_pem == b"key"
    for words in (files, ("--detach",), ("--rotate", "--ca-cert", "x")):
        assert swarmctl("swarm", "ca", *words).code == 2
    assert len(script.asked("RotateAuthority")) == 2


def test_certificates_are_listed_and_revoked(script: Script, swarmctl: Run) -> None:
    cluster = types.Cluster()
    for serial, name, expires_at in (("0a" * 20, "ann", 4e9), ("0b" * 20, "bob", 4e9), ("0c" * 20, "old", 1)):
        issued = cluster.certificates.add(serial=serial, name=name, role="admin")
        issued.expires_at.seconds = int(expires_at)
    cluster.certificates[1].revoked_at.seconds = 5
    script.answers["GetCluster"] = control.GetClusterResponse(cluster=cluster)
    _, ann, bob = swarmctl("cert", "ls").lines
    assert ann.split()[:3] == ["0a0a0a0a0a0a", "ann", "admin"]
    assert (ann.split()[-1], bob.split()[-1]) == ("Valid", "Revoked")
    assert swarmctl("cert", "ls", "-q").lines == ["0a" * 20, "0b" * 20]
    server = types.IssuedCertificate(serial="0d" * 20, name="registry", role="server")
    script.answers["RevokeCertificate"] = control.RevokeCertificateResponse(certificates=[server])
    result = swarmctl("cert", "revoke", "registry")
    assert (script.only("RevokeCertificate").reference, result.lines) == ("registry", ["0d" * 20])
    assert "clients of a server do not ask the managers" in result.err


def test_how_to_use_a_certificate_names_the_managers(script: Script, swarmctl: Run, tmp_path: Path) -> None:
    script.answers["IssueCertificate"] = control.IssueCertificateResponse(certificate_pem=b"cert", ca_pem=b"ca")
    members = [control.RaftMemberInfo(address="10.0.0.1:2378"), control.RaftMemberInfo(address="10.0.0.2:2378")]
    script.answers["GetInfo"] = control.GetInfoResponse(raft=control.RaftInfo(members=members))
    result = swarmctl("cert", "issue", "alice", "-o", str(tmp_path / "tls"))
    assert f"swarmctl --host 10.0.0.1:2378,10.0.0.2:2378 --tls {tmp_path}/tls service ls" in result.err


@pytest.mark.parametrize("firewall", [False, True])
def test_a_certificate_comes_with_a_hint_at_the_firewall(
    script: Script, swarmctl: Run, tmp_path: Path, firewall: bool
) -> None:
    script.answers["IssueCertificate"] = control.IssueCertificateResponse(certificate_pem=b"cert", ca_pem=b"ca")
    script.answers["GetCluster"] = control.GetClusterResponse(
        cluster=types.Cluster(spec=types.ClusterSpec(firewall=firewall))
    )
    result = swarmctl("cert", "issue", "ci", "-o", str(tmp_path / "tls"))
    assert ("swarm update --allow-from ADDRESS" in result.err) is firewall


def test_nodes_that_left_or_rejoined_come_with_a_hint(script: Script, swarmctl: Run) -> None:
    left, old, new, lost = host("w1"), host("w2"), host("w2"), host("w3")
    for number, gone in enumerate((left, old, lost), 2):
        gone.status.state = types.NODE_STATE_DOWN
        gone.description.address = f"10.0.0.{number}"
    left.status.cause = types.NODE_CAUSE_LEFT
    old.id, new.description.address = "w2-old", old.description.address
    script.answers["ListNodes"] = control.ListNodesResponse(nodes=[left, old, new, lost])
    script.answers["GetInfo"] = control.GetInfoResponse()
    assert swarmctl("node", "ls").err.splitlines() == [
        "Node w1: it left the swarm; `swarmctl node rm w1` takes it off the list.",
        "Node w2 w2-old: its host is a member again, as another node; `swarmctl node rm w2-old` takes it off the list.",
    ]
    assert "`swarmctl node rm w1-id`" in swarmctl("node", "ls", "--filter", "role=worker").err
    assert swarmctl("node", "ls", "-q").err == ""


@pytest.mark.parametrize("words", [["--role", "king"], ["--role", "server"], ["--address", "x"]])
def test_bad_certificate_flags(script: Script, swarmctl: Run, tmp_path: Path, words: list[str]) -> None:
    assert swarmctl("cert", "issue", "x", *words, "-o", str(tmp_path / "tls")).code == 2
    assert not script.requests


def test_info_and_version(script: Script, swarmctl: Run) -> None:
    script.answers["GetState"] = node.LocalState(state="active", node_id="n1", role=types.NODE_ROLE_MANAGER, tasks=3)
    answer = control.GetInfoResponse(
        node_id="n1", cluster_id="c1", leader_id="n1", nodes=5, managers=3, version="0.1.0"
    )
    answer.raft.role, answer.raft.term = "leader", 4
    answer.raft.members.add(node_id="n1", address="10.0.0.1:2378", reachable=True, leader=True)
    script.answers["GetInfo"] = answer
    lines = swarmctl("info").lines
    assert {" Swarm: active", "ClusterID: c1"} < set(lines)
    assert "  n1  10.0.0.1:2378  reachable  leader" in lines
    known = types.Node(id="n1", description=types.NodeDescription(hostname="m1"))
    script.answers["ListNodes"] = control.ListNodesResponse(nodes=[known])
    lines = swarmctl("info").lines
    assert lines[0] == "Node: m1 (n1)"
    assert "  m1 (n1)  10.0.0.1:2378  reachable  leader" in lines
    found = json.loads(swarmctl("info", "--format", "json").out)
    assert (found["swarm"]["raft"]["term"], found["nodes"][0]["role"]) == (4, "manager")
    script.answers["GetCluster"] = control.GetClusterResponse(cluster=types.Cluster(feature_level=10))
    levels = f"Feature level: 10 in the swarm, up to {SUPPORTED} in this client"
    assert swarmctl("version").lines[1:] == ["Manager: 0.1.0", levels]
    versions = json.loads(swarmctl("version", "--format", "full").out)
    assert versions.pop("server") == {"version": "0.1.0", "feature_level": 10}
    assert versions.pop("client").keys() == {"version", "python", "feature_level"} and not versions


def test_info_of_a_worker_is_no_failure(script: Script, swarmctl: Run) -> None:
    script.answers["GetState"] = node.LocalState(
        state="active", node_id="id", hostname="w1", address="10.0.0.2", managers=["10.0.0.1:2378"]
    )
    script.answers["GetInfo"] = FailedPrecondition("not a manager")
    result = swarmctl("info")
    assert (result.code, result.lines[0]) == (0, "Node: w1 (id)")
    assert {" Swarm: active", " Is Manager: false", "  10.0.0.1:2377"} < set(result.lines)
    form = (
        "{{.Name}} {{.Swarm.NodeID}} {{.Swarm.NodeAddr}} {{.Swarm.ControlAvailable}} {{gt .NCPU 0}} [{{.Swarm.Error}}]"
    )
    assert swarmctl("info", "-f", form).lines == ["w1 id 10.0.0.2 false true []"]


def test_info_outside_a_swarm(script: Script, swarmctl: Run) -> None:
    script.answers["GetState"] = node.LocalState(state="inactive", hostname="new")
    script.answers["GetInfo"] = FailedPrecondition("not in a swarm")
    assert swarmctl("info").lines[:2] == ["Node: new", " Swarm: inactive"]
    assert swarmctl("info", "-f", "{{.Swarm.LocalNodeState}} [{{.Swarm.NodeID}}]").lines == ["inactive []"]
    full, both = (json.loads(swarmctl("info", "-f", form).out) for form in ("full", "json"))
    assert full.keys() == {"swarm", "nodes"} and both.items() > full.items()
    assert both["Swarm"]["LocalNodeState"] == "inactive"


def test_info_of_a_locked_manager(script: Script, swarmctl: Run) -> None:
    script.answers["GetState"] = node.LocalState(state="active", node_id="n1", control_socket="/control.sock")
    script.answers["GetInfo"] = ManagerLocked("the manager is locked")
    assert " Swarm: locked" in swarmctl("info").lines
    assert swarmctl("info", "-f", "{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}").lines == ["locked false"]
