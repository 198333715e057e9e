"""Only a node that was given a volume can stop or redirect its tasks, and honest nodes still lead tasks to their data."""

import copy

import pytest
from swarm.basics.errors import InUse
from swarm.basics.names import INCOMPLETE
from swarm.rules import volume_versions as versions
from swarm.specs.storage.volumes import copy_holders
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import MoveVolumeRequest, PromoteVolumeRequest
from swarm.v1.stacks_pb2 import Stack

from agent.volumes.copies import VolumeMetadata
from orchestrator.api.volumes.checks import check_dispensable
from orchestrator.api.volumes.moves import move_volume
from orchestrator.api.volumes.promotion import promote
from orchestrator.core.dispatcher.leader.nodes import NodeDown, NodeIntent, NodeReady, PendingNodeChanges
from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from orchestrator.core.volumes.contents import nodes_never_given_volume
from orchestrator.core.volumes.given_volumes import (
    MAX_UNREPORTED,
    given_volumes_after_report,
    record_given_volumes,
    record_volumes_of_removed_tasks,
)
from orchestrator.core.volumes.removal import volumes_protected_from_removal
from orchestrator.core.volumes.usage import nodes_with_current_files
from tests.support.effort import at_most_lines
from tests.support.simulations.control_plane.world import World
from tests.support.simulations.volumes.histories import Operator
from tests.support.simulations.volumes.hosts import Disk
from tests.support.simulations.volumes.world import VolumeWorld

SETUPS = [set(), {"copies"}, {"backups"}, {"copies", "failover"}]


def running(wanted: set[str] | None = None) -> VolumeWorld:
    """The database writes on n2. The node n4 is drained, and never had its volume."""
    world = VolumeWorld(1, {"data": wanted or set()}, first="n2")
    world.set_availability("n4", types.AVAILABILITY_DRAIN)
    world.run(90)
    assert where(world) == ["n2"] and not world.hosts["n4"].disk.copies
    return world


def where(world: VolumeWorld) -> list[str]:
    return [world.hosts[node_id].name for node_id in world.containers().values()]


def invent(world: VolumeWorld, node_id: str, *, diverged: bool) -> None:
    """The node reports a volume that was used later than any other. It has none of the real writes."""
    disk = world.hosts[node_id].disk
    disk.volumes["data"], disk.used_at["data"] = frozenset({-1}), world.now + 1e6
    world.given_up["data"].add(-1)
    if diverged:
        version = versions.advanced(types.ContentsVersion(term=types.Term(series=7, number=1)), new_branch=7)
        disk.notes["data"] = VolumeMetadata(volume="data", volume_id="other", generation=9, version=version)
    world.report_volumes(node_id)


def remove_service(world: VolumeWorld) -> None:
    world.remove_service(world.db.id)
    world.run(30)


def deploy(world: VolumeWorld) -> list[str]:
    world.deploy()
    world.run(60)
    return where(world)


def ignored(world: VolumeWorld) -> list[str]:
    found = [each for each in world.findings() if each.kind == "contents-ignored"]
    assert all(each.note for each in found)
    return [f"{each.problem} → {each.advice}" for each in found]


def forget_records(world: VolumeWorld) -> None:
    """As in the state of an early release."""
    nodes = [copy_of(node) for node in world.snapshot.nodes]
    for node in nodes:
        node.ClearField("given")
    world._api([Update(node) for node in nodes])


def tell(world: VolumeWorld, node_id: str, intent: NodeIntent) -> None:
    intents = PendingNodeChanges()
    intents.put(node_id, intent)
    world.commit("dispatcher", intents.changes(world.snapshot, world.now))


def given(world: VolumeWorld, node_id: str) -> list[str]:
    return list(world.snapshot.nodes[node_id].given.names)


# ---------------------------------------------------------------------------------------------------------- false reports


@pytest.mark.parametrize("wanted", SETUPS, ids=lambda each: "+".join(sorted(each)))
def test_a_false_report_stops_no_database(wanted: set[str]) -> None:
    world = running(wanted)
    before = world.containers()
    invent(world, "n4", diverged=True)
    world.new_leader()
    world.run(120)
    assert world.containers() == before
    assert all(each.note for each in world.findings())
    (note,) = ignored(world)
    assert "swarmctl volume backup --node n4 data | swarmctl volume restore --restart --node n2 data" in note
    Operator(world).update()
    world.run(60)
    assert where(world) == ["n2"] and world.containers() != before


@pytest.mark.parametrize("diverged", [False, True])
def test_a_false_report_takes_no_recreated_service_from_its_data(diverged: bool) -> None:
    world = running()
    remove_service(world)
    invent(world, "n3", diverged=diverged)
    assert [node.id for node in nodes_with_current_files(world.snapshot, "data")] == ["n2"]  # for clones and snapshots
    assert deploy(world) == ["n2"]


def test_a_false_report_does_not_hold_up_a_failover() -> None:
    world = running({"copies", "failover"})
    invent(world, "n4", diverged=True)
    world.crash("n2")
    world.run(180)
    assert where(world) in (["n1"], ["n3"])


def test_a_false_report_does_not_hold_up_a_service_whose_volume_is_still_empty() -> None:
    world = running()
    world.set_stopped(world.db.id, True)
    world.run(30)
    world.give_up("data")
    world.hosts["n2"].disk.volumes["data"] = frozenset()
    invent(world, "n4", diverged=True)
    world.run(30)
    world.set_stopped(world.db.id, False)
    world.run(30)
    assert where(world) == ["n2"]


def test_a_false_report_makes_no_conflict_of_plain_volumes_with_a_common_past() -> None:
    world = running()
    before, host = world.containers(), world.hosts["n3"]
    world._api(record_given_volumes(world.snapshot, "n3", ["data"]))
    host.boot_from(world.hosts["n2"].disk)
    host.provide("data", world.now)
    world.run(30)
    assert world.containers() == before
    invent(world, "n4", diverged=True)
    Operator(world).update()
    world.run(60)
    assert where(world) == ["n2"]


def test_the_operator_can_remove_ignored_contents_but_no_prune_does() -> None:
    world = running()
    invent(world, "n4", diverged=True)
    check_dispensable(world.snapshot, world.snapshot.nodes["n4"], "data")
    assert volumes_protected_from_removal(world.snapshot, "n4", ["data"]).newest == ["data"]
    with pytest.raises(InUse, match="has the data of service"):
        check_dispensable(world.snapshot, world.snapshot.nodes["n2"], "data")


@pytest.mark.parametrize("goes_down_first", [False, True])
def test_a_node_that_was_up_at_the_upgrade_is_given_only_what_it_had_then(goes_down_first: bool) -> None:
    world = running()
    forget_records(world)
    if goes_down_first:
        tell(world, "n4", NodeDown("silent"))
    invent(world, "n4", diverged=True)
    world.run(60)
    assert (where(world), given(world, "n2"), given(world, "n4")) == (["n2"], ["data"], [])


# --------------------------------------------------------------------------------------------------------- honest reports


def test_a_service_finds_a_volume_that_only_a_standalone_container_has_filled() -> None:
    world = running()
    remove_service(world)
    world.give_up("data")
    world.hosts["n2"].remove("data")
    invent(world, "n3", diverged=False)
    world.run(10)
    assert given(world, "n2") == given(world, "n3") == []
    assert deploy(world) == ["n3"]
    assert given(world, "n3") == ["data"]


def test_a_second_replica_takes_ignored_contents_instead_of_starting_empty() -> None:
    world = running()
    invent(world, "n3", diverged=False)
    world.give_up("data")  # the model knows only one replica
    world.update_service(world.db.id, lambda spec: setattr(spec.mode.replicated, "replicas", 2))
    world.run(30)
    assert sorted(where(world)) == ["n2", "n3"] and not ignored(world)


def test_a_task_that_is_gone_before_its_volume_is_reported_has_given_it() -> None:
    world = running()
    remove_service(world)
    world.give_up("data")
    report = world.report_volumes
    world.report_volumes = lambda node_id: node_id == "n3" or report(node_id)
    world.set_availability("n2", types.AVAILABILITY_PAUSE)
    spec = types.ServiceSpec(mode={"replicated": {"replicas": 1}}, task={"container": {"image": "db"}})
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="data", target="/data")
    spec.task.placement.constraints.append("node.id==n3")
    world.create_service("db", spec)
    world.run(30)
    remove_service(world)
    assert not list(world.snapshot.tasks.on_node("n3"))
    world.new_leader()
    world.report_volumes = report
    world.set_availability("n2", types.AVAILABILITY_ACTIVE)
    world.run(10)
    assert given(world, "n3") == ["data"]
    assert deploy(world) == ["n3"]


def test_a_host_that_was_down_during_the_upgrade_is_given_what_it_brings() -> None:
    world = running()
    world.crash("n3")
    world.run(30)
    forget_records(world)
    world.run(30)
    invent(world, "n3", diverged=True)
    world.heal("n3")
    world.run(60)
    assert given(world, "n3") == ["data"] and where(world) == []


@pytest.mark.parametrize("is_mounted_late", [False, True])
def test_a_host_that_was_down_during_a_restore_of_the_swarm_is_given_what_it_brings(is_mounted_late: bool) -> None:
    world = VolumeWorld(1, {"data": set()}, first="n1")
    world.run(30)
    saved = world.save()
    Operator(world).move("n3")
    world.run(90)
    host = world.hosts["n3"]
    world.crash("n3")
    world.restore(saved)
    disk = copy.deepcopy(host.disk)
    host.boot_from(Disk() if is_mounted_late else disk)
    world.heal("n3")
    world.run(30)
    host.boot_from(disk)
    world.run(30)
    assert given(world, "n3") == ["data"] and not ignored(world)
    Operator(world).recover()
    assert where(world) == ["n3"]


def test_a_disk_that_is_mounted_late_stays_given() -> None:
    world = running()
    remove_service(world)
    host = world.hosts["n2"]
    disk = host.take_image()
    host.boot_from(Disk())
    world.run(30)
    host.boot_from(disk)
    invent(world, "n3", diverged=False)
    world.run(30)
    assert deploy(world) == ["n2"]


def test_a_host_that_joins_again_is_given_what_it_brings() -> None:
    world = running()
    remove_service(world)
    world.crash("n2")
    world.run(30)
    Operator(world).remove_node()
    world.join("n2")
    invent(world, "n3", diverged=False)
    assert given(world, "n5") == ["data"]
    assert deploy(world) == ["n2"]


@pytest.mark.parametrize("wanted", SETUPS[:3], ids=lambda each: "+".join(sorted(each)))
def test_the_note_leads_to_a_disk_that_was_moved_to_another_host(wanted: set[str]) -> None:
    world = running(wanted)
    world.crash("n2")
    world.run(30)
    world.set_availability("n4", types.AVAILABILITY_ACTIVE)
    world.hosts["n4"].boot_from(world.hosts["n2"].disk)
    world.run(30)
    (note,) = ignored(world)
    assert where(world) == []
    assert "swarmctl volume promote --node n4 data" in note
    request = PromoteVolumeRequest(reference="data", node="n4")
    world.commit("operator", promote(world.snapshot, request, world.now, ids=world.new_id))
    world.run(60)
    assert where(world) == ["n4"] and not ignored(world)
    assert world.files("n4", "data") > world.files("n2", "data")


# ------------------------------------------------------------------------------------------------------------- the record


def test_the_node_of_a_clone_is_given_its_volume() -> None:
    world = running()
    clone = Stack(id="s", spec={"name": "trial"}, copy={"volumes": [{"name": "trial_data", "node_id": "n3"}]})
    world._api([Create(clone)])
    for node_id in ("n3", "n4"):
        tell(world, node_id, NodeReady("boot", types.NodeDescription(used_volumes=[{"name": "trial_data"}])))
    assert (given(world, "n3"), given(world, "n4")) == (["trial_data"], [])


def test_the_record_forgets_a_removed_volume_unless_the_report_is_incomplete() -> None:
    world = running()
    remove_service(world)
    tell(world, "n2", NodeReady("boot", types.NodeDescription(problems=[types.HostProblem(kind=INCOMPLETE)])))
    assert given(world, "n2") == ["data"]
    world.report_volumes("n2")
    tell(world, "n2", NodeReady("boot", types.NodeDescription()))
    assert given(world, "n2") == []


def test_the_record_keeps_only_the_latest_names_that_were_never_reported() -> None:
    world = running()
    names = [f"v{number}" for number in range(MAX_UNREPORTED + 5)]
    for name in names:
        world._api(record_given_volumes(world.snapshot, "n2", [name]))
    world.run(10)
    assert given(world, "n2") == ["data", *names[5:]]


@pytest.mark.slow
def test_the_mounts_of_many_replicas_are_read_once_and_each_slot_keeps_its_own_volume() -> None:
    world = World(1, nodes=1)
    spec = types.ServiceSpec(mode={"replicated": {"replicas": 50}}, task={"container": {"image": "db"}})
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="shared", target="/shared")
    spec.task.container.mounts.extend(types.Mount(type=types.MOUNT_TYPE_TMPFS, target=f"/{n}") for n in range(200))
    world.create_service("wide", spec)
    spec.mode.replicated.replicas = 2
    spec.task.container.mounts[0].source = "slot{{.Task.Slot}}"
    world.create_service("slots", spec)
    world.run(5)
    [old] = world.snapshot.nodes
    new = copy_of(old)
    new.description.missing_volumes.extend(["shared", "slot1", "slot2", "slot3"])
    with at_most_lines(3_000):
        record = given_volumes_after_report(world.snapshot, old, new)
    assert list(record.names) == ["shared", "slot1", "slot2"]

    removals = [Remove(kinds.TASK, task.id) for task in world.snapshot.tasks]
    with at_most_lines(3_000):
        [change] = record_volumes_of_removed_tasks(world.snapshot, world.snapshot, removals)
    assert list(change.object.given.names) == ["shared", "slot1", "slot2"]


# ------------------------------------------------------------------------------------------------------- late reports


@pytest.mark.parametrize("role", ["drain", "move", "copy"])
def test_a_copy_counts_if_its_report_arrives_after_its_node_has_lost_the_role(
    role: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = running({"copies"} if role == "copy" else set())
    had = {node_id for node_id, host in world.hosts.items() if host.disk.copies}
    report = world.report_volumes
    monkeypatch.setattr(world, "report_volumes", lambda node_id: node_id in {"n2", *had} and report(node_id))

    def move(node_id: str) -> None:
        world._api(move_volume(world.snapshot, MoveVolumeRequest(name="data", node=node_id), world.now, ids=str)[0])

    drained = min(had, default="n2")
    if role == "move":
        world._api([Create(types.Volume(id="v", spec=types.VolumeSpec(name="data")))])
        move("n3")
    else:
        world.set_availability(drained, types.AVAILABILITY_DRAIN)
    world.run(30)
    (target,) = {node_id for node_id, host in world.hosts.items() if host.disk.copies} - had
    if role == "move":
        move("n2")
    else:
        world.set_availability(drained, types.AVAILABILITY_ACTIVE)
        world.set_availability(target, types.AVAILABILITY_DRAIN if role == "copy" else types.AVAILABILITY_ACTIVE)
    world.run(1)
    assert target not in copy_holders(world.snapshot.volumes.by_name("data"))
    report(target)
    assert not nodes_never_given_volume(world.snapshot, "data") and not ignored(world)


def test_an_unused_copy_is_named_only_if_it_may_have_more_than_the_volume() -> None:
    world = running({"copies"})
    (holder,) = (node_id for node_id, host in world.hosts.items() if host.disk.copies)
    world.set_availability(holder, types.AVAILABILITY_DRAIN)
    world.run(60)
    node = copy_of(world.snapshot.nodes[holder])
    node.given.ClearField("names")
    world._api([Update(node)])
    assert nodes_never_given_volume(world.snapshot, "data") == {holder} and not ignored(world)
    world.crash("n2")
    world.run(30)
    assert len(ignored(world)) == 1
