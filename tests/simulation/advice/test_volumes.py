"""The advice about volumes and their copies."""

from typing import Any

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.names import superseded_volume
from swarm.v1 import types_pb2 as types
from swarm.v1.node_pb2 import RemoveNodeVolumeRequest

from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.findings.storage.volumes import copy_interval_warnings, files_on_other_nodes_findings
from tests.support.simulations.advice.cases import (
    HOSTILE,
    Case,
    case,
    cases_of,
    change,
    check,
    lose,
    opened,
    start,
    swarm,
    with_volume,
)
from tests.support.simulations.control_plane.copying import CopyingWorld
from tests.support.simulations.control_plane.world import World, service_spec
from tests.support.simulations.volumes.shop import Shop


def copied() -> CopyingWorld:
    world = CopyingWorld(1)
    world.run(70)
    return world


@case("service:waits-for-data", "volume promote")
@case("volume:home-lost", "volume promote")
def the_primary_node_is_lost() -> World:
    world = copied()
    return lose(world, world.volume.home.node_id)


@pytest.mark.parametrize("command", ["volume move --detach rows n4", "service move --detach db n4"])
def test_a_move_says_how_to_keep_a_set_together(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    world = Shop()
    with opened(world) as terminal:
        terminal.enter(f"swarmctl {command}")
        advice = capsys.readouterr().err.partition("To keep them together: ")[2].splitlines()[0]
        assert advice == "swarmctl volume move files n4"
        terminal.enter(f"{advice} --detach")
        assert "To keep them together" not in capsys.readouterr().err
        world.run(60)
    assert world.volume("rows").copy_set == world.volume("files").copy_set != ""


@pytest.mark.slow
def test_a_promotion_names_the_volumes_that_it_takes_along(capsys: pytest.CaptureFixture[str]) -> None:
    world = Shop(files={"copies"}, rows={"copies"})
    with opened(world) as terminal:
        lose(world, "n3")
        terminal.enter("swarmctl volume promote --force rows")
        assert f"files also continues on {world.volume('rows').home.node_id}, with its copy" in capsys.readouterr().err
        world.run(30)
        advice = [each.advice for each in terminal.findings() if "volume backup --node n3 rows" in each.advice]
        assert len(advice) == 1, "one note says how to read what the lost node has"


@case("volume:copies-unusable", "--constraint-rm")
def a_constraint_forbids_the_copy() -> World:
    world = copied()
    constraint = f"node.hostname == {world.volume.home.node_id}"
    world.update_service(world.db, lambda spec: spec.task.placement.constraints.append(constraint))
    return world


@case("volume:home-lost", "&& swarmctl volume promote")
def the_only_allowed_node_is_lost() -> World:
    world = a_constraint_forbids_the_copy()
    return lose(world, world.volume.home.node_id)


@case("volume:copies-unusable", "volume create")
def another_volume_has_no_copy() -> World:
    world = copied()
    world.update_service(world.db, lambda spec: with_volume(spec, "uploads"))
    change(world, world.snapshot.nodes[world.volume.home.node_id], description={"used_volumes": [{"name": "uploads"}]})
    return world


@case("volume:contents-conflict", "volume promote")
def two_nodes_have_contents() -> World:
    world = swarm()
    for node_id in ("n2", "n3"):
        used = {"name": "data", "used_at": timestamp(world.now - 60)}
        change(world, world.snapshot.nodes[node_id], description={"used_volumes": [used]})
    world._api([Create(types.Volume(id="v", spec={"name": "data", "copies": {"count": 1}}))])
    start(world, with_volume(service_spec(1), "data"))
    return world


class FailingCopies(CopyingWorld):
    """The primary node reports that it cannot reach a node with a copy."""

    def __init__(self, seed: int, **options: Any) -> None:
        self.unreachable: set[str] = set()  # only for the primary node
        super().__init__(seed, **options)

    def _copy(self, node_ids) -> None:
        super()._copy([node_id for node_id in node_ids if node_id not in self.unreachable])
        if node_ids:
            node = copy_of(self.snapshot.nodes[self.volume.home.node_id])
            is_reached = self.unreachable.isdisjoint(node_ids) and all(self.agents[each].reachable for each in node_ids)
            node.description.volumes[0].problem = "" if is_reached else "no route to host"
            self._api([Update(node)])


@case("volume:copy-failed", "--availability drain")
def the_node_of_a_copy_is_lost() -> World:
    world = FailingCopies(1)
    world.run(100)
    return lose(world, world.volume.copies[0].node_id)


@case("volume:copies-late", "--availability drain")
def the_node_of_the_first_copy_is_lost() -> World:
    world = FailingCopies(1)
    world.run(40)
    return lose(world, world.volume.copies[0].node_id)


class SlowCopies(CopyingWorld):
    """The primary node reports that a round and its rest take 100 s."""

    def _copy(self, node_ids) -> None:
        super()._copy(node_ids)
        if node_ids:
            node = copy_of(self.snapshot.nodes[self.volume.home.node_id])
            node.description.volumes[0].shortest_interval.FromSeconds(100)
            self._api([Update(node)])


@case("volume:copies-slow", "volume update --every 3m")
def rounds_take_longer_than_the_interval() -> World:
    world = SlowCopies(1)
    world.run(100)
    return world


def test_a_deployment_warns_of_an_interval_that_was_not_met() -> None:
    snapshot = rounds_take_longer_than_the_interval().snapshot
    specs = [types.VolumeSpec(name="data", copies={"count": 1, "every": {"seconds": each}}) for each in (15, 120)]
    (warning,) = copy_interval_warnings(snapshot, [*specs, types.VolumeSpec(name="new", copies={"count": 1})])
    assert warning.startswith('volume "data" gets a copy only every 1m40s, not every 15s')


@case("volume:moving", "volume move")
def the_target_of_a_move_is_unreachable(*, drains: bool = False) -> World:
    world = FailingCopies(1)
    world.run(10)
    primary = world.volume.home.node_id
    target = max(set(world.agents) - {primary})
    world.unreachable.add(target)
    change(world, world.volume, home={"node_id": primary, "next_node_id": target})
    if drains:
        world.set_availability(primary, types.AVAILABILITY_DRAIN)
    return world


@case("volume:moving", "--availability active")
def the_target_of_a_drain_is_unreachable() -> World:
    return the_target_of_a_move_is_unreachable(drains=True)


class Disks(World):
    """Agents report the volumes that they have, and remove them when the API asks."""

    def keep(self, node_id: str, name: str, position: int = 1, *, compared: bool = True) -> None:
        """Contents with a higher `position` have all writes of those with a lower one."""
        used = {"name": name, "used_at": timestamp(self.now)}
        contents = {"name": name, "version": {"branches": [{"id": 1, "position": position}], "term": {"series": 1}}}
        contents["compared"] = compared
        change(self, self.snapshot.nodes[node_id], description={"used_volumes": [used], "contents": [contents]})

    def agent_remove(self, node: types.Node, request: RemoveNodeVolumeRequest) -> None:
        changed = copy_of(self.snapshot.nodes[node.id])
        for reported in (changed.description.used_volumes, changed.description.contents):
            for each in [each for each in reported if each.name == request.name]:
                reported.remove(each)
        self._api([Update(changed)])


@case("volume:contents-set-aside", "volume rm")
def replaced_contents_are_kept() -> World:
    world = Disks(1, nodes=3)
    world.keep("n2", superseded_volume("data", int(world.now) - 60))
    world.keep("n3", superseded_volume("data", int(world.now)))
    return world


def on_node(world: World, node_id: str) -> str:
    spec = with_volume(service_spec(1), "data")
    spec.task.placement.constraints.append(f"node.id=={node_id}")
    return start(world, spec, "db")


@case("volume:other-contents", "volume rm")
def another_node_has_older_contents() -> World:
    world = Disks(1, nodes=3)
    change(world, world.snapshot.nodes["n3"], description={"hostname": HOSTILE})
    world.keep("n2", "data", position=2)
    world.keep("n3", "data")
    on_node(world, "n2")
    return world


@pytest.mark.parametrize(("compared", "advised"), [(True, "volume rm"), (False, "volume backup --node n3 data")])
def test_older_contents_are_advised_for_removal_only_after_a_comparison(compared: bool, advised: str) -> None:
    world = Disks(1, nodes=3)
    world.keep("n2", "data", position=2)
    world.keep("n3", "data", compared=compared)
    (found,) = files_on_other_nodes_findings(world.snapshot, "data", "n2")
    assert advised in found.advice and found.advice.count("swarmctl") == 1
    assert ("not compared with the volume" in found.problem) != compared


class Repaired(CopyingWorld, Disks):
    """The node of the copy keeps its versions of two files that differed."""

    def _report(self, node_id: str) -> None:
        super()._report(node_id)
        node = copy_of(self.snapshot.nodes[node_id])
        for held in node.description.volumes:
            if held.HasField("contents_at"):
                held.comparison.CopyFrom(types.CopyComparison(found=2))
        self._api([Update(node)])


@case("volume:copy-differs", "volume rm")
def a_copy_was_repaired() -> World:
    world = Repaired(1)
    world.run(70)
    kept = {"name": superseded_volume("data", 0), "differing_files": True}
    change(world, world.snapshot.nodes[world.volume.copies[0].node_id], description={"used_volumes": [kept]})
    return world


@case("volume:contents-ignored", "volume rm")
def a_node_has_contents_that_it_was_not_given() -> World:
    world = Disks(1, nodes=3)
    on_node(world, "n2")
    world.keep("n2", "data")
    change(world, world.snapshot.nodes["n3"], description={"hostname": HOSTILE}, given={})
    world.keep("n3", "data", position=2)
    return world


@pytest.mark.parametrize("tried", cases_of(__name__))
def test_the_advice_ends_the_finding(tried: Case) -> None:
    check(tried)
