"""An exception for one object stops no other. Only these worlds catch it, as a manager does; all others fail on it."""

from collections.abc import Callable
from typing import Any

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.allocator.step import _Allocation
from orchestrator.core.controllers import backlog, core
from orchestrator.core.controllers.volumes import primaries
from orchestrator.core.queries import pods
from orchestrator.core.scheduler import node_cache
from orchestrator.core.scheduler.assignment import Assigner
from orchestrator.core.store import Create, Decision
from orchestrator.core.store.faults import Faults
from orchestrator.features.findings.cluster.faults import skipped_object_findings
from tests.support.simulations.control_plane.actions import raising
from tests.support.simulations.control_plane.copying import CopyingWorld
from tests.support.simulations.control_plane.pods import deployed, pod
from tests.support.simulations.control_plane.world import World, service_spec

Breaks = Callable[[pytest.MonkeyPatch, str], None]


def controller(patch: pytest.MonkeyPatch, bad: str) -> None:
    raising(patch, core, "reconcile_service", lambda snapshot, service_id, *_: service_id == bad)


def mode(patch: pytest.MonkeyPatch, bad: str) -> None:
    """The core also asks for it between rounds."""
    for module in (core, backlog):
        raising(patch, module, "mode_of", lambda service: service.id == bad)


def refused_change(patch: pytest.MonkeyPatch, bad: str) -> None:
    real = core.reconcile_service

    def broken(snapshot: Any, service_id: str, *arguments: Any, **options: Any) -> Decision:
        decision = real(snapshot, service_id, *arguments, **options)
        return Decision((*decision.changes, Create(snapshot.services[bad]))) if service_id == bad else decision

    patch.setattr(core, "reconcile_service", broken)


def allocator(patch: pytest.MonkeyPatch, bad: str) -> None:
    raising(patch, _Allocation, "_task_template_of", lambda _, revision_id, service_id: service_id == bad)


def scheduler(patch: pytest.MonkeyPatch, bad: str) -> None:
    raising(patch, Assigner, "assign", lambda _, task, *rest: task.service_id == bad)


def catching(world: World) -> World:
    world.core.faults = Faults()
    return world


def named(world: World) -> list[str]:
    return [
        f"{each.type} {each.name}".strip() for each in skipped_object_findings(world.snapshot, world.core.faults.found)
    ]


def two_services(world: World) -> tuple[str, str]:
    ids = world.create_service("bad", service_spec(3)), world.create_service("good", service_spec(6))
    world.run(10)
    return ids


@pytest.mark.parametrize("breaks", [controller, mode, refused_change, allocator, scheduler])
@pytest.mark.parametrize("ends_by", ["removal", "repair"])
def test_a_lost_node_is_healed_while_one_service_raises(
    breaks: Breaks, ends_by: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    world = catching(World(1, nodes=3))
    bad, good = two_services(world)
    survivors = {task.id for task in world.serving(bad) if task.node_id != "n3"}
    breaks(monkeypatch, bad)
    world.crash("n3")
    world.run(40)
    assert len([task for task in world.serving(good) if task.node_id != "n3"]) == 6
    assert {task.id for task in world.serving(bad) if task.node_id != "n3"} == survivors
    assert named(world) == ["service bad"]
    assert len(caplog.records) == 1

    if ends_by == "removal":
        world.remove_service(bad)
        world.run(30)
        assert bad not in world.snapshot.services
    else:
        monkeypatch.undo()
        world.run(30)
        assert len([task for task in world.serving(bad) if task.node_id != "n3"]) == 3
    assert not named(world) and not world.core.faults.found


@pytest.mark.parametrize("breaks", [controller, refused_change, allocator, scheduler])
def test_other_simulations_fail(breaks: Breaks, monkeypatch: pytest.MonkeyPatch) -> None:
    world = World(1, nodes=3)
    bad, _ = two_services(world)
    breaks(monkeypatch, bad)
    world.scale(bad, 4)
    with pytest.raises(Exception, match=r"a bug|exists already"):
        world.run(10)


def test_only_a_pod_that_raises_is_set_aside_and_keeps_its_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    world = catching(deployed(pod("A", "A"), nodes=3))
    web, proxy = (world.snapshot.services.by_name(name).id for name in ("shop_web", "shop_proxy"))
    survivors = {task.id for id_ in (web, proxy) for task in world.serving(id_) if task.node_id != "n3"}
    raising(monkeypatch, pods, "_belongs_to_pod", lambda *_: True)
    good = world.create_service("good", service_spec(6))
    world.run(10)
    world.crash("n3")
    world.run(40)
    assert len([task for task in world.serving(good) if task.node_id != "n3"]) == 6
    assert {task.id for id_ in (web, proxy) for task in world.serving(id_) if task.node_id != "n3"} == survivors
    assert sorted(named(world)) == ["service shop_proxy", "service shop_web"]
    world.remove_service(proxy)
    world.run(30)
    assert len([task for task in world.serving(web) if task.node_id != "n3"]) == 3 and not named(world)


def test_other_simulations_fail_on_a_pod(monkeypatch: pytest.MonkeyPatch) -> None:
    raising(monkeypatch, pods, "_belongs_to_pod", lambda *_: True)
    with pytest.raises(KeyError, match="a bug"):
        deployed(pod("A", "A"))


@pytest.mark.parametrize(
    ("function", "set_aside"), [("decide_primary", "volume bad"), ("copy_set_ids_by_volume", "swarm")]
)
def test_a_volume_fails_over_beside_one_that_raises(
    function: str, set_aside: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = catching(CopyingWorld(1, failover=0))
    world.run(130)
    lost = world.volume.home.node_id
    raising(monkeypatch, primaries, function, lambda _, *volume: not volume or volume[0].spec.name == "bad")
    world._api([Create(types.Volume(id="0", spec={"name": "bad", "copies": {"count": 1}}))])
    world.cut(lost)
    world.run(60)
    assert [task.node_id != lost for task in world.serving(world.db)] == [True]
    assert named(world) == [set_aside]
    monkeypatch.undo()
    world.run(2)
    assert not named(world)


def test_a_node_that_cannot_be_counted_gets_no_tasks(monkeypatch: pytest.MonkeyPatch) -> None:
    world = catching(World(1, nodes=3))
    raising(monkeypatch, node_cache, "tally_node", lambda snapshot, node: node.id == "n2")
    _, good = two_services(world)
    assert sorted(task.node_id for task in world.serving(good)) == ["n1"] * 3 + ["n3"] * 3
    monkeypatch.undo()
    world.scale(good, 9)
    world.run(10)
    assert sum(task.node_id == "n2" for task in world.serving(good)) == 3


@pytest.mark.parametrize(
    ("owner", "name"),
    [
        (core, "maintain_mesh"),
        (core, "reap_secrets_and_configs"),
        (core, "update_team_limits"),
        (core.VolumePrimaries, "step"),
        (core.ImageHolders, "step"),
    ],
)
def test_a_step_that_fails_as_a_whole_stops_no_other(owner: Any, name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    world = catching(World(1, nodes=3))
    raising(monkeypatch, owner, name, lambda *_: True)
    world.core.touch_all(world.snapshot)
    _, good = two_services(world)
    assert [task.status.state for task in world.tasks(good)] == [types.TASK_STATE_RUNNING] * 6
    assert named(world) == ["swarm"]
    monkeypatch.undo()
    world.run(5)
    assert not named(world)
