"""Key rotation under faults, and which nodes get the tasks of encrypted networks. `mesh_agents` checks the keys."""

import pytest
from swarm.basics.clock import duration
from swarm.network.mesh import KEY_ROTATION, MeshPhase, phase_of
from swarm.v1.types_pb2 import TASK_STATE_PENDING, Network, NetworkSpec

from orchestrator.core.controllers import mesh
from orchestrator.core.store import Create, Remove, kinds
from tests.support.simulations.control_plane.mesh_agents import MeshWorld
from tests.support.simulations.control_plane.world import service_spec

ROTATION = len(MeshPhase)  # steps


def encrypted(seed: int = 1, nodes: int = 4) -> MeshWorld:
    world = MeshWorld(seed, nodes=nodes)
    world.encrypt()
    world.run(20)
    assert world.connected == set(world.meshed)
    return world


def with_faults(seed: int) -> MeshWorld:
    world = encrypted(seed)
    for _ in range(40):
        node_id, fault = world.rng.choice(sorted(world.meshed)), world.rng.random()
        if fault < 0.4:
            world.rotate_keys()
        elif fault < 0.55:
            world.new_leader()
        elif fault < 0.62:
            world.join(len(world.meshed) + 1)
        elif not world.agents[node_id].reachable:
            world.heal(node_id)
        elif fault < 0.8:
            world.cut(node_id)
        world.run(world.rng.choice((0.01, 0.5, 2, 5)))
    return world


@pytest.mark.parametrize("seed", range(12))
def test_live_nodes_keep_each_others_keys_whatever_fails(seed: int) -> None:
    world = with_faults(seed)
    for node_id in [agent.node_id for agent in world.agents.values() if not agent.reachable]:
        world.heal(node_id)
    world.run(60)
    assert world.mesh.step > 2 * ROTATION and phase_of(world.mesh.step) is MeshPhase.STEADY
    assert world.connected == set(world.meshed)
    assert {(agent.step, len(agent.keys)) for agent in world.meshed.values()} == {(world.mesh.step, 1)}


def test_the_rule_fails_if_the_leader_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    world = encrypted()
    monkeypatch.setattr(mesh, "nodes_behind_in_key_rotation", lambda *_: [])
    world.rotate_keys()
    with pytest.raises(AssertionError, match="at step"):
        world.run(20)


def test_keys_rotate_on_schedule_also_with_a_new_leader() -> None:
    world = encrypted(nodes=2)
    first = world.mesh.step
    world.run(KEY_ROTATION - 60)
    world.new_leader()
    assert world.mesh.step == first
    world.run(120)
    assert world.mesh.step == first + ROTATION

    world.set_encryption(lambda spec: spec.key_rotation.CopyFrom(duration(600)))
    world.run(1300)
    assert world.mesh.step == first + 3 * ROTATION


def test_a_rotation_waits_for_a_stuck_node_until_it_is_down_and_never_for_one_without_keys() -> None:
    world = encrypted()
    world.join(5, error="no WireGuard")
    world.run(10)
    first = world.mesh.step
    world.meshed["n2"].stuck = world.meshed["n5"].stuck = True
    world.rotate_keys()
    world.run(3600)
    assert world.mesh.step == first + 1
    assert [node.id for node in mesh.nodes_behind_in_key_rotation(world.mesh, world.snapshot.nodes)] == ["n2"]

    world.cut("n2")
    world.run(30)
    assert world.mesh.step == first + ROTATION and world.connected == {"n1", "n3", "n4"}


@pytest.mark.parametrize("seed", range(6))
def test_after_a_restore_the_nodes_connect_again_and_rotate(seed: int) -> None:
    world = encrypted(seed)
    saved, first = world.snapshot, world.mesh.step
    for pause in (30, 30, world.rng.uniform(0, 6)):
        world.rotate_keys()
        world.run(pause)
    world.restore(saved)
    world.run(30)
    world.rotate_keys()
    world.run(30)
    assert world.mesh.step == first + ROTATION
    assert world.connected == set(world.meshed)


def test_a_new_mesh_does_not_take_the_keys_of_an_earlier_one() -> None:
    world = encrypted()
    world.cut("n2")
    world.encrypt(False)
    world.run(20)
    assert world.snapshot.cluster is not None and not world.snapshot.cluster.HasField("mesh")
    assert not any(network.encrypted for network in world.snapshot.networks) and not world.meshed["n1"].keys

    world.encrypt()
    world.run(20)
    assert world.mesh.step > world.meshed["n2"].step + ROTATION


def test_turning_encryption_on_and_rotating_keeps_the_running_tasks() -> None:
    world = MeshWorld(1)
    service = world.create_service("web", service_spec(4, "good", 8080))
    world.run(20)
    before = world.containers()
    world.encrypt()
    world.run(20)
    world.rotate_keys()
    world.run(60)
    assert all(network.encrypted for network in world.snapshot.networks)
    assert world.containers() == before and len(world.tasks(service)) == 4


def test_only_nodes_with_a_key_get_tasks_of_an_encrypted_network() -> None:
    world = MeshWorld(1, nodes=2)
    world.join(3, error="no WireGuard")
    world.meshed["n2"].stuck = True
    world.commit("api", [Create(Network(id="safe", spec=NetworkSpec(name="safe", options={"encrypted": ""})))])
    spec = service_spec(4)
    plain = world.create_service("plain", spec)
    spec.task.networks.add(network="safe")
    replicated = world.create_service("replicated", spec)
    getattr(spec.mode, "global").SetInParent()
    everywhere = world.create_service("everywhere", spec)
    world.run(30)

    assert {task.node_id for task in world.serving(plain)} == {"n1", "n2", "n3"}
    assert [task.node_id for task in world.serving(replicated)] == ["n1"] * 4
    waiting = [task for task in world.tasks(everywhere) if task.status.state == TASK_STATE_PENDING]
    assert {task.node_id: task.status.message.removeprefix("no suitable node: 1 node ") for task in waiting} == {
        "n2": 'has no encryption key yet (network "safe" is encrypted)',
        "n3": "cannot encrypt (n3: no WireGuard)",
    }

    world.meshed["n2"].stuck = False
    world.heal("n2")
    world.run(30)
    assert {task.node_id for task in world.serving(everywhere)} == {"n1", "n2"}

    for service in (replicated, everywhere):
        world.remove_service(service)
    world.run(60)
    world.commit("api", [Remove(kinds.NETWORK, "safe")])
    world.run(10)
    assert world.snapshot.cluster is not None and not world.snapshot.cluster.HasField("mesh")


def test_published_ports_of_an_encrypted_swarm_need_a_key_too() -> None:
    world = MeshWorld(1, nodes=0)
    world.join(1, error="no WireGuard")
    world.encrypt()
    unpublished, published = service_spec(1), service_spec(1, "good", 8080)
    for spec in (unpublished, published):
        spec.task.networks.add(network="none")
    first, second = world.create_service("a", unpublished), world.create_service("b", published)
    world.run(20)
    assert len(world.serving(first)) == 1
    assert "cannot encrypt" in world.tasks(second)[0].status.message
