"""The stop rule in shutdowns and in all kinds of drains, and what `node reboot` and `node replace` wait for."""

from dataclasses import replace
from unittest.mock import Mock

import pytest
from swarm.basics.clock import timestamp
from swarm.v1 import types_pb2 as types

from orchestrator.core.controllers.slots import DRAIN_GRACE_PERIOD
from orchestrator.core.store import Create, Remove, Update, copy_of, kinds
from orchestrator.features.forecast.maintenance import maintenance_status_of
from tests.support.simulations.control_plane.actions import announce, drain
from tests.support.simulations.control_plane.copying import CopyingWorld
from tests.support.simulations.control_plane.forecasts import managers, predicted
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.members import Members
from tests.support.simulations.control_plane.observations import state
from tests.support.simulations.control_plane.reports import STOPPED
from tests.support.simulations.control_plane.world import World, service_spec


def send_ahead(world: World) -> None:
    """The targets of all moves report a recent copy, and their sources have compared it."""
    world.run(1)
    changes = []
    for volume in world.snapshot.table(kinds.VOLUME):
        target = copy_of(world.snapshot.nodes[volume.home.next_node_id])
        held = target.description.volumes.add(name=volume.spec.name, generation=volume.home.generation)
        held.contents_at.CopyFrom(timestamp(world.now))
        source = copy_of(world.snapshot.nodes[volume.home.node_id])
        source.description.volumes.add(name=held.name, generation=held.generation, compared_with=target.id)
        changes += [Update(target), Update(source)]
    world.commit("dispatcher", changes)


def test_a_drain_moves_a_volume_only_while_the_other_members_serve() -> None:
    world = Members()
    world.add_node(4)
    sick, moving, _ = world.serving(world.db)
    world.set_ready(sick, False)
    drain(world, moving.node_id)
    send_ahead(world)
    world.run(60)
    assert moving.id in world.ready() and "held" in world.problems()
    world.set_ready(sick, True)
    world.run(10)
    assert moving.id not in world.ready()


def test_two_drains_move_one_member_at_a_time() -> None:
    world = Members()
    for number in (1, 2):
        world.add_node(number + 3)
        drain(world, f"n{number}")
    send_ahead(world)
    world.run(60)
    assert len(world.ready()) == 2


def test_a_drain_moves_a_volume_as_soon_as_it_has_a_target() -> None:
    world = Members()
    drain(world, "n1")
    world.run(60)
    assert state(world, "n1").remains == [
        "volume db-1 is still on n1",
        "db.1 still runs on n1, because its data cannot move to another node",
    ]
    world.add_node(4)
    world.run(1)
    assert [each.home.next_node_id for each in world.snapshot.table(kinds.VOLUME)] == ["n4"]


def test_a_drain_keeps_a_global_task_while_another_does_not_serve() -> None:
    world, spec = Members(), service_spec(1)
    getattr(spec.mode, "global").SetInParent()
    each = world.create_service("each", spec)
    world.run(30)
    sick, drained, _ = world.serving(each)
    world.set_ready(sick, False)
    drain(world, drained.node_id)
    world.run(60)
    is_named = any((found.name, found.kind) == ("each", "held") for found in findings_of(world))
    assert drained.id in world.containers() and is_named
    world.set_ready(sick, True)
    world.run(10)
    assert drained.id not in world.containers()


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_shutdown_waits_briefly_and_only_for_a_member_that_is_starting(is_lost: bool) -> None:
    world = Members()
    other, task, _ = world.serving(world.db)
    world.starts_hang = True
    if is_lost:
        world.lose(other.node_id)
    else:
        world._end(world.agents[other.node_id], other.id, STOPPED)
    world.run(5)
    announce(world, task.node_id)
    world.run(DRAIN_GRACE_PERIOD - 1)
    assert (task.id in world.ready()) != is_lost
    world.run(2)
    assert task.id not in world.ready()


def test_a_drain_counts_the_member_of_a_host_that_shuts_down() -> None:
    world = Members()
    drain(world, "n1")
    announce(world, "n3")
    world.run(60)
    assert {task.node_id for task in world.serving(world.db)} == {"n1", "n2"}


def test_a_reboot_waits_for_a_database_whose_forecast_is_unknown() -> None:
    world = Members()
    assert predicted(world, reboot="n2")["db"].outcome == "unknown" and not state(world, "n2").holds
    world.set_ready(world.serving(world.db)[0], False)
    assert state(world, "n2").holds == ["db.2 must not stop while db.1 does not serve"]
    assert not state(world, "n1").holds
    assert [each.problem for each in state(world, "n1").shortages] == ["service db has 2 of 3 tasks ready"]


def test_a_reboot_waits_for_the_quorum_and_for_another_shutdown() -> None:
    world, consensus = World(1), managers("n1", "n2", "n3")
    consensus = replace(consensus, members=(*consensus.members[:2], replace(consensus.members[2], reachable=False)))
    held = [node.id for node in world.snapshot.nodes if maintenance_status_of(world.snapshot, node, consensus, 0).holds]
    assert sorted(held) == ["n1", "n2"]
    announce(world, "n4")
    assert state(world, "n1").holds == ["n4 is shutting down"] and not state(world, "n4").is_up


def test_a_single_task_leaves_before_the_only_manager_reboots() -> None:
    world = World(1, nodes=2)
    web = world.create_service("web", service_spec(1))
    world.run(10)
    host = world.serving(web)[0].node_id
    assert predicted(world, host, without=[host])["web"].outcome == "needs-person"
    assert predicted(world, host, reboot=host)["web"].outcome == "unaffected"


def test_a_drained_node_is_needed_until_others_have_its_copies_and_images() -> None:
    world = CopyingWorld(1)
    world.rules = Mock()  # they do not know images
    world.run(70)
    holder = world.volume.copies[0].node_id
    variant = {"image_id": "sha256:1", "holders": [{"node_id": holder, "confirmed": True}]}
    world.commit("api", [Create(types.Image(id="sha256:1", names=[{"name": "app"}], variants=[variant]))])
    assert not state(world, holder).shortages
    drain(world, holder)
    assert state(world, holder).remains == [
        "volume data has 0 of 1 copies",
        "image app still has to be copied to other nodes",
    ]
    world.run(70)
    assert state(world, holder).remains == ["image app still has to be copied to other nodes"]
    world.commit("api", [Remove(kinds.NODE, holder)])
    assert not state(world, world.volume.home.node_id).shortages, "no wait brings a lost image back"


def test_a_global_service_with_data_misses_the_member_of_a_lost_node() -> None:
    world, spec = Members(), service_spec(1)
    getattr(spec.mode, "global").SetInParent()
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="etcd", target="/data")
    etcd = world.create_service("etcd", spec)
    world.run(30)
    left = {task.id for task in world.serving(etcd) if task.node_id != "n3"}
    world.lose("n3")
    assert any(hold.startswith("etcd.") for hold in state(world, "n1").holds)
    world.update_service(etcd, lambda spec: spec.task.container.env.append("A=1"))
    world.run(60)
    is_named = any((found.name, found.kind) == ("etcd", "held") for found in findings_of(world))
    assert left.issubset(world.containers()) and is_named
    world.remove_node("n3")
    world.run(60)
    assert left.isdisjoint(world.containers()) and len(world.serving(etcd)) == 2
