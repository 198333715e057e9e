"""A one-way release changes nothing before its stack's volumes have snapshots, whichever leader or node is lost."""

import asyncio

import pytest
from swarm.basics.errors import ResourceExhausted, Unavailable
from swarm.basics.names import SNAPSHOT_LABEL, superseded_volume
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import CloneVolumesRequest, CloneVolumesResponse

from orchestrator.core.store import Update, copy_of
from orchestrator.features.delivery.clones.keeping import OnProgress
from orchestrator.features.delivery.releases import beginning
from orchestrator.features.delivery.releases.options import ReleaseOptions
from orchestrator.features.findings.storage.data import commands_to_return_to_snapshots
from orchestrator.stacks.model import Stack
from orchestrator.stacks.plan import merged
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.clones import CloneWorld, with_database


class SnapshotWorld(CloneWorld):
    def __init__(self, seed: int) -> None:
        self.taken: list[tuple[str, str, set[str]]] = []  # node, snapshot, and the versions in the specs then
        super().__init__(seed)

    async def clone(
        self, node: types.Node, request: CloneVolumesRequest, on_progress: OnProgress
    ) -> CloneVolumesResponse:
        assert request.are_snapshots
        await asyncio.sleep(3.0)
        if request.together:
            await on_progress(CloneVolumesResponse(waits=True))
        if self.clone_error:
            raise self.clone_error
        self.taken += [(node.id, each.name, self.production()) for each in request.volumes]
        return CloneVolumesResponse()

    def begin(self, stack: Stack, *, one_way: bool = True) -> str:
        for spec in stack.services:
            spec.CopyFrom(merged(spec, self.snapshot.services.by_name(spec.name).spec))
        made = beginning.deploy(self.snapshot, stack, ReleaseOptions(one_way=one_way), self.now, ids=self.new_id)
        self._write(made.commits)
        return made.release.id

    def released(self, stack: Stack, *, one_way: bool = True) -> stacks.Release:
        id_ = self.begin(stack, one_way=one_way)
        self.finish()
        return self.snapshot.releases[id_]


@pytest.mark.parametrize("loses_leader", [False, True])
def test_an_unchanged_database_gets_a_snapshot_before_the_migration(loses_leader: bool) -> None:
    world = SnapshotWorld(1)
    database, id_ = world.task_ids("db"), world.begin(with_database("B"))
    world.run(2.0)
    if loses_leader:
        world.new_leader()
    world.finish()
    release = world.snapshot.releases[id_]
    name = superseded_volume("shop_data", release.snapshots.at.seconds)
    assert world.taken == [(world.home, name, {"A"})]
    assert has_served(release) and world.production() == {"B"} and world.task_ids("db") == database
    assert [step.strip() for step in release.steps[:3:2]] == [
        "Taking snapshots, because release 2 has no way back",
        name,
    ]


def test_the_way_back_restores_no_snapshot_of_a_node_that_was_not_given_the_volume() -> None:
    world = SnapshotWorld(1)
    release = world.released(with_database("B"))
    names = ["shop_data", superseded_volume("shop_data", release.snapshots.at.seconds)]

    def report(node_id: str, volumes: list[str], given: list[str]) -> str:
        node = copy_of(world.snapshot.nodes[node_id])
        node.MergeFrom(
            types.Node(description={"used_volumes": [{"name": each} for each in volumes]}, given={"names": given})
        )
        world._api([Update(node)])
        return commands_to_return_to_snapshots(world.snapshot, release)

    assert not report(world.home, names[:1], names[:1])
    assert not report(min(world.agents.keys() - {world.home}), names, [])
    assert f"volume backup {names[1]} | swarmctl volume restore shop_data" in report(world.home, names[1:], [])


@pytest.mark.slow
def test_other_releases_and_rollbacks_take_none() -> None:
    world = SnapshotWorld(1)
    assert has_served(world.released(with_database("B"), one_way=False)) and not world.taken
    world.released(with_database("C"))
    world.released(with_database("D", web="bad"), one_way=False)
    assert world.production() == {"C"} and len(world.taken) == 1


@pytest.mark.parametrize("fault", ["full", "silent", "down"])
def test_a_snapshot_that_fails_ends_the_release_before_it_changes_anything(fault: str) -> None:
    world = SnapshotWorld(1)
    world.clone_error = {"full": ResourceExhausted("no room"), "silent": Unavailable("no answer")}.get(fault)
    if fault == "down":
        world.cut(world.home)
        world.run(30.0)
    release = world.released(with_database("B"))
    assert (release.state, world.production(), release.services) == (stacks.RELEASE_STATE_FAILED, {"A"}, [])
    assert "nothing was changed, because a snapshot failed" in release.error and "shop_data" in release.error
    assert world.releases[-1] == release


def test_the_label_of_the_advice_skips_the_snapshot() -> None:
    world, stack = SnapshotWorld(1), with_database("B")
    world.clone_error = ResourceExhausted("no room")
    stack.services[-1].labels[SNAPSHOT_LABEL] = "false"
    release = world.released(stack)
    assert (
        has_served(release)
        and f"the data of shop_db gets no snapshot, because of the label {SNAPSHOT_LABEL}=false" in release.warnings
    )


@pytest.mark.slow
def test_each_written_volume_gets_one_and_other_data_a_warning() -> None:
    def stack(version: str) -> Stack:
        made = with_database(version)
        mounts = made.services[1].task.container.mounts
        mounts.add(type=types.MOUNT_TYPE_VOLUME, source="{{.Service.Name}}-{{.Task.Slot}}", target="/files")
        mounts.add(
            type=types.MOUNT_TYPE_VOLUME, source="{{.Service.Name}}-read-{{.Task.Slot}}", target="/r", read_only=True
        )
        mounts.add(type=types.MOUNT_TYPE_BIND, source="/srv/uploads", target="/uploads")
        return made

    world = SnapshotWorld(1)
    world.released(stack("B"), one_way=False)
    release = world.released(stack("C"))
    assert sorted(name.rpartition(".")[0] for _, name, _ in world.taken) == ["shop_data", "shop_web-1", "shop_web-2"]
    assert len({node for node, _, _ in world.taken}) > 1
    assert "there is no snapshot of /srv/uploads; only local volumes get one" in release.warnings


@pytest.mark.slow
def test_the_snapshot_waits_for_a_running_migration() -> None:
    world = SnapshotWorld(1)
    world.job_seconds = (60.0, 60.0)
    world.begin(with_database("B"), one_way=False)
    world.run(10.0)
    world.begin(with_database("C"))
    world.run(30.0)
    assert not world.taken
    world.finish()
    assert [versions for _, _, versions in world.taken] == [{"B"}]
