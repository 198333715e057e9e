"""The commands that change and show encryption."""

from collections.abc import Callable

import pytest
from swarm.network.mesh import asks_for_encryption
from swarm.v1 import control_pb2 as control
from swarm.v1 import overview_pb2 as overview
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import LocalState

from orchestrator.cli.commands.swarm import encryption
from orchestrator.cli.commands.system.status import status_lines
from tests.support.cli.responses import host
from tests.support.cli.scripted import Result, Script, VirtualTime

Run = Callable[..., Result]


@pytest.fixture(autouse=True)
def virtual_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(encryption, "time", VirtualTime())


def state(step: int = 0, *, rotations: int = 0, **progress: list[str]) -> control.GetClusterResponse:
    """A swarm that is encrypted, or with step 0 a plain one."""
    cluster = types.Cluster(mesh=types.Mesh(step=step, rotations=rotations) if step else None)
    if step:
        cluster.spec.encryption.enabled = True
    return control.GetClusterResponse(cluster=cluster, mesh_progress=control.MeshProgress(**progress))


def play(script: Script, before: control.GetClusterResponse, *after: control.GetClusterResponse) -> None:
    """The swarm passes the states `after` once it was updated, and stays in the last."""
    left = list(after)
    script.answers["UpdateCluster"] = control.UpdateClusterResponse()
    script.answers["GetCluster"] = lambda _: (
        before if not script.asked("UpdateCluster") else left.pop(0) if len(left) > 1 else left[0]
    )


@pytest.mark.parametrize("flag", ["--key-rotation=0", "--key-rotation=59s", "--path-mtu=1279"])
def test_a_value_that_is_too_small_is_refused_with_its_flag(script: Script, swarmctl: Run, flag: str) -> None:
    play(script, state(), state())
    done = swarmctl("swarm", "update", flag)
    assert done.code and f"{flag.replace('=', ' ')}: give at least" in done.err
    assert not script.asked("UpdateCluster")


def test_turning_it_on_says_what_it_interrupts_and_waits_for_keys(script: Script, swarmctl: Run) -> None:
    play(script, state(), state(), *[state(4, waiting_for=["w1"])] * 9, state(4))
    done = swarmctl("swarm", "update", "--encrypted", "--path-mtu", "1400", "--key-rotation", "1h")
    spec = script.only("UpdateCluster").spec.encryption
    assert (spec.enabled, spec.path_mtu, spec.key_rotation.seconds) == (True, 1400, 3600)
    assert done.code == 0 and "All ready nodes have keys" in done.out
    for said in ("pauses", "falls by 80 bytes", "7947 and 7948", "Waiting for w1…"):
        assert said in done.err.replace("\n", " ")
    assert max(map(len, (done.out + done.err).splitlines())) <= 80


def test_nodes_that_cannot_encrypt_are_named(script: Script, swarmctl: Run) -> None:
    play(script, state(), state(4, unable=["w2"]))
    done = swarmctl("swarm", "update", "--encrypted")
    assert "w2" in done.err and "All ready nodes" not in done.out


def test_only_a_change_is_explained(script: Script, swarmctl: Run) -> None:
    play(script, state(4), state(4))
    assert swarmctl("swarm", "update", "--encrypted").err == ""
    assert "4789" in swarmctl("swarm", "update", "--no-encrypted").err


def test_a_rotation_ends_when_all_nodes_have_dropped_the_old_key(script: Script, swarmctl: Run) -> None:
    earlier = state(7), state(8)  # a scheduled rotation is still running
    last = [state(12, rotations=1, waiting_for=["w1"])] * 9
    play(script, state(6), *earlier, state(9, rotations=1), *last, state(12, rotations=1))
    done = swarmctl("swarm", "rotate-keys")
    assert (done.code, done.out, done.err) == (0, "Keys rotated.\n", "Waiting for w1…\n")
    assert script.only("UpdateCluster").spec.encryption.rotations == 1


def test_a_rotation_that_hangs_ends_the_wait(script: Script, swarmctl: Run) -> None:
    play(script, state(4), state(5, rotations=1, waiting_for=["w1"]))
    done = swarmctl("swarm", "rotate-keys")
    assert done.code != 0 and "still waits for w1" in done.err
    assert swarmctl("swarm", "rotate-keys", "--detach").code == 0


def test_a_plain_swarm_has_no_keys_to_rotate(script: Script, swarmctl: Run) -> None:
    play(script, state())
    done = swarmctl("swarm", "rotate-keys")
    assert done.code != 0 and "--encrypted" in done.err and not script.asked("UpdateCluster")


@pytest.mark.parametrize("option", ["encrypted", "encrypted=", "encrypted=true"])
def test_an_option_asks_for_an_encrypted_network(script: Script, swarmctl: Run, option: str) -> None:
    script.answers["CreateNetwork"] = control.CreateNetworkResponse()
    play(script, state())
    assert swarmctl("network", "create", "-o", option, "back").code == 0
    assert asks_for_encryption(script.only("CreateNetwork").spec)


def test_a_node_behind_nat_shows_how_it_is_connected(script: Script, swarmctl: Run) -> None:
    relay, home = host("m1", types.NODE_ROLE_MANAGER), host("home", behind_nat=True)
    relay.description.mesh.peer.sightings.add(node_id="home-id", endpoint="203.0.113.7:40000")
    home.description.mesh.MergeFrom(types.MeshStatus(userspace=True, direct=["near-id"]))
    home.description.mesh.peer.keys.add()
    others = [host("near", behind_nat=True), host("far", behind_nat=True)]
    script.answers["ListNodes"] = control.ListNodesResponse(nodes=[relay, home, *others])
    script.answers["GetNode"] = control.GetNodeResponse(node=home)
    script.answers["GetInfo"] = control.GetInfoResponse()
    lines = [" ".join(line.split()) for line in swarmctl("node", "inspect", "--pretty", "home").lines]
    assert lines[lines.index("Connection:") + 1 : lines.index("Platform:")] == [
        "Encryption: wireguard-go (slow)",
        "Behind NAT: yes",
        "Outer address: 203.0.113.7:40000",
        "Relay: m1",
        "Direct to: near",
        "Relayed to: far",
    ]
    assert [line.endswith("behind NAT") for line in swarmctl("node", "ls").lines[1:]] == [False, True, True, True]


@pytest.mark.parametrize(
    ("enabled", "networks", "info", "status"),
    [
        (True, 3, "encrypted", "encrypted"),
        (False, 2, "2 encrypted networks", "networks"),
        (False, 0, "not encrypted", "tasks"),
    ],
)
def test_info_and_status_say_what_is_encrypted(
    script: Script, swarmctl: Run, *, enabled: bool, networks: int, info: str, status: str
) -> None:
    summary = types.EncryptionSummary(enabled=enabled, networks=networks)
    script.answers["GetState"] = LocalState(state="active")
    script.answers["GetInfo"] = control.GetInfoResponse(encryption=summary)
    assert f" Traffic between hosts: {info}" in swarmctl("info").lines
    assert list(status_lines(overview.GetStatusResponse(encryption=summary), 80))[-1].endswith(status)
