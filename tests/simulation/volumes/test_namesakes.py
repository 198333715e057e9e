"""Commands in the middle of the move of a volume whose name other nodes have too."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest
from grpc import StatusCode
from grpc.aio import AioRpcError, Metadata
from swarm.basics.errors import FailedPrecondition
from swarm.v1.control_pb2 import PromoteVolumeRequest
from swarm.v1.node_pb2 import FindNodeVolumeResponse
from swarm.v1.types_pb2 import AVAILABILITY_DRAIN, Volume

from orchestrator.api.volumes.promotion import promote
from tests.support.simulations.advice.cases import opened
from tests.support.simulations.volumes.many import ManyVolumes

STAGES = pytest.mark.parametrize("stage", ["begun", "copied", "leaving", "switched"])


class Disks(ManyVolumes):
    """Its agents answer `volume rm`."""

    def agent_find(self, node, request):
        return FindNodeVolumeResponse(found=True)

    def agent_remove(self, node, request):
        host = self.hosts[node.id]
        had_copy = not request.keep_copy and host.disk.copies.pop(request.name, None)
        if request.name not in host.disk.volumes and not had_copy:
            raise AioRpcError(StatusCode.NOT_FOUND, Metadata(), Metadata(), "no such volume")
        host.remove(request.name)
        self.report_volumes(node.id)


def drain_until(world: ManyVolumes, source: str, stage: str) -> str:
    """Returns the target of the move."""
    stages: dict[str, Callable[[Volume], object]] = {
        "begun": lambda volume: volume.home.next_node_id,
        "copied": lambda volume: any("data" in host.disk.copies for host in world.hosts.values()),
        "leaving": lambda volume: volume.home.HasField("leaving_since"),
        "switched": lambda volume: volume.home.node_id != source,
    }
    world.set_availability(source, AVAILABILITY_DRAIN)
    for _ in range(20_000):
        world.run(0.005)
        for volume in filter(stages[stage], world.declared()):
            assert volume.HasField("namesake")
            return volume.home.next_node_id or volume.home.node_id
    raise AssertionError(f"the move has never {stage}")


@STAGES
@pytest.mark.parametrize("is_lost", [False, True])
def test_promote_empty_releases_at_most_the_moving_slot(stage: str, is_lost: bool) -> None:
    world = ManyVolumes(nodes=4)
    db = world.start("db", "data", replicas=2, per_node=1)
    before = world.places(db)
    (other,) = [task.id for task in world.serving(db) if task.slot == 2]
    drain_until(world, before[1], stage)
    files = world.files(before[1], "data")
    if is_lost:
        world.cut(before[1])
        world.run(40)
    with suppress(FailedPrecondition):  # then the world checks that the slot gets its files
        request = PromoteVolumeRequest(reference="data", empty=True)
        world._api(promote(world.snapshot, request, world.now, ids=world.new_id))
        world.written["db", 1, "data"].clear()
        world.mounts = {id_: each for id_, each in world.mounts.items() if each[1] != 1}
    world.run(120)
    running = {task.slot: task for task in world.serving(db)}
    assert running[1].node_id not in before.values() and running[2].id == other and not world.declared()
    assert any(files <= each for each in world.hosts[before[1]].disk.volumes.values())


@STAGES
def test_volume_rm_takes_nothing_from_a_moving_slot(stage: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    world = Disks(nodes=4)
    with opened(world) as terminal:
        db = world.start("db", "data", replicas=2, per_node=1)
        before = world.places(db)
        target = drain_until(world, before[1], stage)
        for flags in ("", f"--node {target}", *[f"--node {before[1]}"] * (stage != "switched")):
            assert terminal.exit_code(f"swarmctl volume rm {flags} data") != 0, flags
        world.run(120)
    assert world.places(db) == before | {1: target} and not world.declared()


@STAGES
@pytest.mark.parametrize("is_everywhere", [False, True])
def test_volume_rm_ends_the_move_of_an_idle_volume(
    stage: str, is_everywhere: bool, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.chdir(tmp_path)
    world = Disks(nodes=4)
    with opened(world) as terminal:
        for node_id in ("n2", "n3"):
            world.leave(node_id, "data")
        drain_until(world, "n2", stage)
        terminal.enter("swarmctl volume rm data" if is_everywhere else "swarmctl volume rm --node n2 data")
        world.run(120)
    holders = [id_ for id_, host in world.hosts.items() if "data" in host.disk.volumes]
    assert not world.declared() and "n2" not in holders and ("n3" in holders) != is_everywhere
    assert len(holders) == (0 if is_everywhere else 1 + (stage == "switched"))
    assert world.drain("n2") == {}


@STAGES
def test_volume_rm_takes_one_of_two_volumes_from_a_former_replica(stage: str, tmp_path: Path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    world = Disks(nodes=4)
    with opened(world) as terminal:
        db = world.start("db", "data", "index", replicas=2, per_node=1)
        before = world.places(db)
        world.scale(db, 1)
        world.run(60)
        (source,) = set(before.values()) - set(world.places(db).values())
        target = drain_until(world, source, stage)
        terminal.enter(f"swarmctl volume rm --node {source} index")
        world.run(120)
    assert not world.declared() and "data" in world.hosts[target].disk.volumes
