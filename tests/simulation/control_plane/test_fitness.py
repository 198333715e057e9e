"""The verdict on hosts that half work, and its guards."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.consensus import ConsensusStatus
from orchestrator.core.dispatcher.assignments.tracker import AssignmentTracker
from orchestrator.core.dispatcher.leader.fitness import RECOVERY, RELAPSE_RECOVERY, UnfitNodeDetector
from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings import Observed, all_findings
from tests.support.managers.dispatcher_worlds import complete
from tests.support.simulations.control_plane.copying import CopyingWorld
from tests.support.simulations.control_plane.fitness import Hosts
from tests.support.simulations.control_plane.forecasts import predicted
from tests.support.simulations.control_plane.world import World, service_spec

SEEDS = pytest.mark.parametrize("seed", range(10))


def said(world: World, node_id: str) -> str:
    findings = all_findings(world.snapshot, Observed(ConsensusStatus("leader", 1, "n1", 0, 0, ())), world.now)
    (only,) = (each for each in findings if each.name == node_id)
    assert only.kind == "unfit" and not only.note
    return only.problem


def endpoints(world: World, service_id: str) -> set[str]:
    """The nodes to which a published port leads."""
    found = (each.endpoint for each in complete(AssignmentTracker(world.snapshot), "n3").objects.values())
    return {each.node_id for each in found if each.serving and each.service_id == service_id}


@SEEDS
def test_a_blocked_node_is_left_and_returns_later_after_a_relapse(seed: int) -> None:
    world = World(seed, nodes=3)
    web, hosts = world.create_service("web", service_spec(3, "good", 8080)), Hosts(world)
    for recovery in (RECOVERY, RELAPSE_RECOVERY):
        hosts.blocked = {"n1"}
        world.run(11)
        assert hosts.out() == hosts.ever_unfit == {"n1"} and endpoints(world, web) == {"n2", "n3"}
        assert "carry no TCP. The swarm treats it as down" in said(world, "n1")
        world.run(30)
        assert len(world.serving(web)) == 3 and not world.agents["n1"].running
        hosts.blocked = set()
        world.run(recovery)
        assert "works again" in said(world, "n1")
        world.run(5)
        assert not hosts.out()
        world.run(30)


@SEEDS
@pytest.mark.parametrize("nodes", [2, 3])
def test_starved_agents_get_no_verdict(seed: int, nodes: int) -> None:
    hosts = Hosts(world := World(seed, nodes=nodes))
    hosts.longest_stall, hosts.loss = 40, 0.001
    world.run(3600)
    assert hosts.reports and not hosts.ever_unfit


def test_a_dead_neighbour_causes_no_report_and_a_round_costs_one_probe() -> None:
    hosts = Hosts(world := World(1, nodes=6))
    world.cut("n1")
    world.run(10)
    hosts.probes = 0
    world.run(100)
    assert (hosts.reports, hosts.probes) == (0, 500)


@SEEDS
def test_at_most_a_third_is_out_of_service_whatever_breaks_and_whoever_leads(seed: int) -> None:
    world = World(seed, nodes=3 + seed % 5)
    web, hosts = world.create_service("web", service_spec(4, "good", 8080)), Hosts(world)
    for _ in range(25):  # `Hosts` checks each write
        hosts.blocked = set(world.rng.sample(sorted(world.agents), world.rng.choice([0, 1, 1, 2, 3])))
        if world.rng.random() < 0.3:
            hosts.fitness = UnfitNodeDetector()
            world.new_leader()
        world.run(world.rng.uniform(1, 60))
    hosts.blocked = set()
    world.run(200)
    assert hosts.ever_unfit and not any(node.status.HasField("unfit") for node in world.snapshot.nodes)
    assert len(world.serving(web)) == 4


@pytest.mark.parametrize(("nodes", "blocked"), [(2, 1), (6, 3), (6, 6)])
def test_a_spared_node_is_only_reported(nodes: int, blocked: int) -> None:
    hosts = Hosts(world := World(1, nodes=nodes))
    hosts.blocked = set(sorted(world.agents)[:blocked])
    world.run(60)
    assert not hosts.out() and "too few" in said(world, "n1")


def test_the_last_proxy_returns_to_service_and_a_broken_application_is_no_fault() -> None:
    world, spec = World(1, nodes=6), service_spec(2, "crashing")
    for node in map(copy_of, map(world.snapshot.nodes.get, ("n1", "n2"))):
        node.role = node.spec.desired_role = types.NODE_ROLE_MANAGER
        world.commit("api", [Update(node)])
    spec.routes.add(domain="shop.test", port=80)
    world.create_service("web", spec)
    hosts = Hosts(world)
    assert not hosts.ever_unfit
    hosts.blocked = {"n1"}
    world.run(15)
    assert hosts.out() == {"n1"}
    world.cut("n2")
    world.run(15)
    assert not hosts.out() and "last proxy" in said(world, "n1")


@pytest.mark.parametrize("obstacle", ["constraint", "pause", "image"])
def test_the_last_endpoint_serves_while_no_successor_can(obstacle: str) -> None:
    world, spec = World(1, nodes=3), service_spec(1, "good", 8080)
    if obstacle == "constraint":
        spec.task.placement.constraints.append("node.hostname==n1")
    web, hosts = world.create_service("web", spec), Hosts(world)
    (task,) = world.serving(web)
    if obstacle == "image":
        world.bad_images.add("good")
    elif obstacle == "pause":
        for other in sorted(world.agents.keys() - {task.node_id}):
            world.set_availability(other, types.AVAILABILITY_PAUSE)
    hosts.blocked = {task.node_id}
    world.run(120)
    assert hosts.out() == endpoints(world, web) == {task.node_id}
    hosts.blocked = set()
    world.run(60)
    (serving,) = world.serving(web)
    assert serving.id == task.id or obstacle == "pause", "there, the successor has found the node that is back"


@SEEDS
def test_a_blocked_node_hands_all_writes_over_without_waiting_for_the_failover_time(seed: int) -> None:
    hosts = Hosts(world := CopyingWorld(seed, nodes=3, failover=3600))
    hosts.blocked = {sick := world.volume.home.node_id}
    world.run(120)
    assert world.users() == [world.volume.home.node_id] != [sick]
    assert not world.volume.home.HasField("contents_at"), "so the world has compared the records"


@SEEDS
def test_a_hung_disk_loses_its_volume_and_writes_no_more(seed: int) -> None:
    hosts = Hosts(world := CopyingWorld(seed, nodes=3, failover=30))
    hosts.hang(sick := world.volume.home.node_id)
    world.run(45)
    assert "its disk hangs (/var/lib/swarm)" in said(world, sick)
    assert world.users() == [world.volume.home.node_id] != [sick]


def test_the_lease_continues_if_no_copy_could_take_over() -> None:
    hosts = Hosts(world := CopyingWorld(1, nodes=6, failover=30))
    world.cut(world.volume.copies[0].node_id)
    hosts.blocked = {sick := world.volume.home.node_id}
    world.run(120)
    assert hosts.out() == set(world.users()) == {sick}


@pytest.mark.parametrize("is_bind", [False, True])
def test_shared_storage_gets_no_second_writer(is_bind: bool) -> None:
    world, spec = World(1, nodes=3), service_spec(1)
    spec.labels["swarm.database"] = "true"
    mount = spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="shared", target="/data")
    mount.volume.spec.options.update(type="nfs", device=":/data", o="addr=192.0.2.1")
    if is_bind:
        mount.CopyFrom(types.Mount(type=types.MOUNT_TYPE_BIND, source="/mnt/nfs", target="/data"))
    db, hosts = world.create_service("db", spec), Hosts(world)
    (task,) = world.serving(db)
    hosts.hang(task.node_id)
    world.run(120)
    assert hosts.out() == {agent.node_id for agent in world.agents.values() if agent.running} == {task.node_id}
    assert predicted(world, without=[task.node_id])["db"].ready_after == is_bind, "a sole writer waits for the removal"
    assert predicted(world, remove=task.node_id, force=True)["db"].ready_after == 1
