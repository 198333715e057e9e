"""The members of a quorum stay apart, and planned work keeps their majority. `QuorumWorld` checks each stop."""

from contextlib import suppress

import pytest
from swarm.basics.errors import SwarmError
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import MoveServiceRequest

from orchestrator.api.volumes import moves
from orchestrator.core.controllers.disruption import slots_blocking_stop
from orchestrator.core.controllers.progress import measure_rollout
from tests.support.simulations.control_plane.health import findings_of
from tests.support.simulations.control_plane.quorums import QuorumWorld

DRAIN, ACTIVE = types.AVAILABILITY_DRAIN, types.AVAILABILITY_ACTIVE
shapes = pytest.mark.parametrize("shape", ["services", "slots"])
with_and_without_volumes = pytest.mark.parametrize("volumes", [True, False])


def running(shape: str, **options) -> QuorumWorld:
    world = QuorumWorld(1, shape, **options)
    world.release("A")
    return world


def kinds_of(world: QuorumWorld) -> set[str]:
    return {each.kind for each in findings_of(world) if not each.note}


def lose(world: QuorumWorld, node_id: str) -> None:
    world.crash(node_id)
    world.run(20)


def drain(world: QuorumWorld, *node_ids: str) -> None:
    for node_id in node_ids:
        world.set_availability(node_id, DRAIN)
    world.run(60)


@shapes
def test_a_first_start_brings_up_all_members_together_in_different_zones(shape):
    world = QuorumWorld(1, shape, nodes=0)
    for number, zone in enumerate("aaabbc", start=1):
        world.add_node(number, zone=zone)
    world.deploy(world.stack("A"))
    world.run(2.5)
    assert len(world.starts) == 3 and not world.healthy()
    world.finish()
    assert world.nodes() == ["n1", "n4", "n6"]


@pytest.mark.parametrize("size", [3, 1, 2, 5])
@pytest.mark.parametrize("shape", ["services", "slots", "global"])
@pytest.mark.slow
def test_releases_and_rollbacks_stop_one_member_at_a_time(shape, size):
    world = running(shape, size=size, nodes=size)
    world.release("B", all_at_once=True)
    assert world.served() == ["B"] * size
    world.roll_back_stack()
    world.finish()
    assert world.served() == ["A"] * size and world.least == size - 1 and len(set(world.nodes())) == size


@pytest.mark.parametrize("size", [3, 5])
@shapes
def test_a_bad_image_stops_at_the_first_member_and_rolls_back(shape, size):
    world = running(shape, size=size)
    world.release("B", "crashing")
    assert len({place for place, image in world.starts if image == "crashing"}) == 1
    assert world.served() == ["A"] * size and world.releases[1].state == stacks.RELEASE_STATE_ROLLED_BACK


@shapes
@pytest.mark.slow
def test_a_paused_update_stays_at_the_first_member_until_it_is_corrected(shape):
    world = running(shape, size=5)
    world.release("B", "crashing", parallelism=5, failure_action=types.FAILURE_ACTION_PAUSE)
    world.run(60)
    assert world.served().count("A") == 4 and "update-paused" in kinds_of(world)
    world.release("C")
    assert world.served() == ["C"] * 5


@pytest.mark.slow
@pytest.mark.parametrize("on_container", [False, True])
@pytest.mark.parametrize("whole", [True, False])
def test_a_rollback_keeps_the_label_that_came_with_the_release(on_container, whole):
    world = running("services", declared=False)
    stack = world.stack("B")
    for spec in stack.services:
        (spec.task.container if on_container else spec).labels["swarm.quorum"] = "db"
    world.deploy(stack)
    world.finish()
    world.run(10)
    world.checks = True
    if whole:
        world.roll_back_stack()
        assert "keeps the label swarm.quorum" in "".join(world.releases[-1].warnings)
    else:
        for service in list(world.snapshot.services):
            world.roll_back(service.id)
    world.run(90)
    assert world.served() == ["A"] * 3


@shapes
def test_broken_members_are_replaced_together(shape):
    world = QuorumWorld(1, shape)
    world.deploy(world.stack("A", "bad"))
    world.run(10)
    world.deploy(world.stack("B"))
    world.run(2.9)
    assert len(world.starts) >= 2 and not world.healthy()


@pytest.mark.slow
@shapes
def test_a_rollback_waits_for_a_majority_and_says_so(shape):
    world = running(shape, volumes=True)
    world.release("B")
    lose(world, lost := world.nodes()[0])
    world.roll_back_stack()
    world.run(60)
    assert world.served() == ["B", "B"]
    held = next(each for each in findings_of(world) if each.kind == "held")
    service = world.snapshot.services.by_name(held.name)
    assert "no healthy majority" in held.problem and "swarm.quorum=false" in held.advice
    assert held.advice in measure_rollout(world.snapshot, service, service.update_status, world.now).message
    world.heal(lost)
    world.finish()
    assert world.served() == ["A"] * 3


@pytest.mark.slow
def test_a_release_continues_with_one_of_five_members_down():
    world = running("slots", size=5, nodes=5, volumes=True)
    lose(world, "n3")
    world.release("B")
    assert world.served() == ["B"] * 4


@pytest.mark.slow
@with_and_without_volumes
@shapes
def test_drains_keep_members_apart_and_move_them_in_turn(shape, volumes):
    world = running(shape, nodes=6, volumes=volumes)
    drain(world, "n1", "n2", "n3")
    assert world.nodes() == ["n4", "n5", "n6"]


@with_and_without_volumes
@shapes
@pytest.mark.slow
def test_status_reports_a_majority_on_one_host_and_rebalancing_ends_that(shape, volumes):
    world = running(shape, nodes=3, volumes=volumes)
    drain(world, "n1", "n2")
    assert world.nodes() == ["n3"] * 3 and "majority-on-one-host" in kinds_of(world)
    task = next(iter(world.healthy().values()))
    assert slots_blocking_stop(world.snapshot, task, world.now, in_reboot=True)
    for node_id in ("n1", "n2"):
        world.set_availability(node_id, ACTIVE)
    world.rebalance()
    assert world.nodes() == ["n1", "n2", "n3"] and not kinds_of(world)
    task = next(iter(world.healthy().values()))
    assert not slots_blocking_stop(world.snapshot, task, world.now, in_reboot=True)


@with_and_without_volumes
@pytest.mark.slow
def test_a_move_of_the_whole_service_takes_the_members_in_turn(volumes):
    world = running("slots", volumes=volumes)
    request = MoveServiceRequest(reference="shop_db", node="n4")
    world._api(moves.move(world.snapshot, request, world.now, ids=world.new_id)[0])
    world.run(60)
    assert world.nodes() == ["n4"] * 3


def test_a_global_quorum_gives_up_only_one_drained_node():
    world = running("global", nodes=3, volumes=True)
    drain(world, "n1", "n2")
    assert len(world.nodes()) == 2 and "held" in kinds_of(world)


@pytest.mark.slow
def test_the_label_takes_effect_without_a_restart():
    world = running("services", declared=False)
    world.declared = world.checks = True
    world.release("A")
    assert len(world.starts) == 3
    world.release("B")
    assert world.least == 2


@pytest.mark.slow
def test_members_can_be_scaled_down_stopped_and_removed_at_once():
    world = running("slots", size=5)
    world.checks, db = False, world.service("db").id
    lose(world, "n2")
    world.scale(db, 3)
    world.run(10)
    assert len(world.healthy()) == 3
    world.set_stopped(db, True)
    world.run(2)
    assert not world.healthy()


def test_slots_with_their_own_volumes_leave_a_drained_node_in_turn():
    world = running("slots", nodes=2, volumes=True, declared=False)
    for number in (3, 4):
        world.add_node(number)
    drain(world, "n1")
    assert world.nodes() == ["n2", "n3", "n4"] and world.least == 2


@pytest.mark.slow
def test_slots_with_their_own_volumes_are_separated_only_by_name():
    world = running("slots", nodes=2, volumes=True, declared=False)
    world.add_node(3)
    world.rebalance(rounds=4)
    assert world.nodes() == ["n1", "n1", "n2"]
    world.rebalance("shop_db", rounds=4)
    assert world.nodes() == ["n1", "n2", "n3"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(16))
def test_no_planned_stop_leaves_less_than_a_healthy_majority(seed):
    shape, size, volumes = ("services", "slots")[seed % 2], (3, 5, 3, 2)[seed // 4 % 4], seed % 4 < 2
    world = QuorumWorld(seed, shape, size=size, nodes=5, volumes=volumes)
    world.release("0")
    rng, nodes = world.rng, sorted(world.agents)
    actions = [
        lambda: world.deploy(world.stack(str(world.index), parallelism=rng.choice((1, 3)))),
        lambda: world.deploy(world.stack(str(world.index), rng.choice(("crashing", "bad")))),
        world.roll_back_stack,
        lambda: world.set_availability(rng.choice(nodes), DRAIN),
        lambda: world.set_availability(rng.choice(nodes), ACTIVE),
        lambda: world.crash(rng.choice(nodes)),
        lambda: [world.heal(node_id) for node_id in nodes],
        lambda: world.rebalance(rounds=1),
        world.new_leader,
    ]
    for _ in range(25):
        with suppress(SwarmError):
            rng.choice(actions)()
        world.run(rng.choice((0.0, 0.3, 2.0, 8.0, 25.0)))
    for node_id in nodes:
        world.heal(node_id)
        world.set_availability(node_id, ACTIVE)
    world.run(60)
    world.release("last")
    world.rebalance()
    assert world.served() == ["last"] * size and len(set(world.nodes())) == size
