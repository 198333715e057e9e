"""Declared volumes under random services and faults. A planted defect shows that the rules see a missing one.

Tasks with volumes return to their data."""

import random
from contextlib import suppress

import pytest
from swarm.basics.errors import FailedPrecondition, InUse
from swarm.basics.names import FRESH_LABEL
from swarm.v1.control_pb2 import PromoteVolumeRequest, SetServiceStoppedRequest
from swarm.v1.types_pb2 import (
    AVAILABILITY_ACTIVE,
    AVAILABILITY_DRAIN,
    AVAILABILITY_PAUSE,
    FAILURE_ACTION_ROLLBACK,
    MOUNT_TYPE_VOLUME,
    UPDATE_ORDER_START_FIRST,
    ServiceSpec,
)

from orchestrator.api.services.requests import stop_or_start
from orchestrator.api.volumes.promotion import promote
from orchestrator.core.identity.membership import require_cluster
from orchestrator.core.objects import plain
from orchestrator.core.store import Update, copy_of, kinds
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes.node_data import data_existing_only_on
from orchestrator.features.findings.stacks.unfinished import unfinished_restore_or_deploy_findings
from orchestrator.features.findings.storage.waits import status_message_with_advice
from orchestrator.features.findings.workloads.services import service_findings
from tests.support.simulations.control_plane.world import World, service_spec

NAMES = ("data", "logs", "cache")


def live(seed: int) -> None:
    """Services move between volumes, back and forth, while users declare and remove volumes."""
    world, rng = World(seed), random.Random(seed)

    def mount(spec: ServiceSpec) -> None:
        del spec.task.container.mounts[:]
        spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=rng.choice(NAMES), target="/data")
        spec.task.container.image = rng.choice(("good", "better", "bad"))

    spec = service_spec(2)
    spec.update.failure_action = FAILURE_ACTION_ROLLBACK
    services = [world.create_service(name, spec) for name in ("a", "b")]
    for _ in range(40):
        name = rng.choice(NAMES)
        if world.snapshot.table(kinds.VOLUME).by_name(name) is None:
            world.declare_volume(name)
        else:
            with suppress(InUse):
                world.remove_volume(name)
        service_id = rng.choice(services)
        if rng.random() < 0.5:
            world.update_service(service_id, mount)
        elif rng.random() < 0.5:
            with suppress(FailedPrecondition):  # no version before, or one whose volume is gone
                world.roll_back(service_id)
        world.run(rng.choice((0.0, 0.3, 5.0)))
    world.settle()
    world.rules.at_rest(world)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_no_service_names_a_removed_volume_and_nodes_hold_what_their_tasks_need(seed: int) -> None:
    live(seed)


def test_a_volume_that_is_removed_under_a_service_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plain, "check_removable", lambda *_: None)
    with pytest.raises(AssertionError, match="which was removed"):
        for seed in range(8):
            live(seed)


def with_volume(replicas: int) -> ServiceSpec:
    spec = service_spec(replicas)
    spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="data", target="/data")
    return spec


def primaries(world: World, service_id: str) -> dict[int, str]:
    """The node of each slot's running task."""
    return {task.slot: task.node_id for task in world.serving(service_id)}


@pytest.mark.parametrize("order", [0, UPDATE_ORDER_START_FIRST])
def test_tasks_return_to_the_nodes_with_their_volumes(order: int) -> None:
    world = World(3, nodes=5)
    spec = with_volume(2)
    spec.update.order = order
    db = world.create_service("db", spec)
    world.run(10)
    before = primaries(world, db)
    assert len(before) == 2

    world.update_service(db, lambda spec: spec.task.container.env.append("A=1"))
    world.run(60)
    assert primaries(world, db) == before, "an update"
    for task in world.serving(db):
        world.container_ends(world.agents[task.node_id], task.id)
    world.run(60)
    assert primaries(world, db) == before, "a restart"
    world.set_stopped(db, True)
    world.run(60)
    assert primaries(world, db) == {}
    world.set_stopped(db, False)
    world.run(60)
    assert primaries(world, db) == before, "a stop and a start"
    world.scale(db, 0)
    world.run(60)
    world.scale(db, 2)
    world.run(60)
    assert primaries(world, db) == before, "no replicas for a while"
    world.rules.at_rest(world)


def test_tasks_return_to_their_volumes_after_more_failures_than_the_history_keeps() -> None:
    world = World(3, nodes=5)
    db = world.create_service("db", with_volume(2))
    world.run(10)
    before = primaries(world, db)
    world.bad_images.add("good")
    for task in world.serving(db):
        world.container_ends(world.agents[task.node_id], task.id)
    world.run(600)
    assert primaries(world, db) == {}
    world.bad_images.discard("good")
    world.run(600)
    assert primaries(world, db) == before
    world.rules.at_rest(world)


def a_database(**labels: str) -> tuple[World, str, str]:
    """A world with a service of one task, its id, and the node with its volume."""
    world, spec = World(3, nodes=3), with_volume(1)
    spec.task.container.mounts[0].volume.spec.labels.update(labels)
    db = world.create_service("db", spec)
    world.run(10)
    return world, db, primaries(world, db)[1]


def waits(world: World, service_id: str) -> str:
    """Why the service's only unplaced task waits."""
    (task,) = [task for task in world.tasks(service_id) if is_live(task) and not task.node_id]
    return status_message_with_advice(world.snapshot, task)


def test_a_task_waits_for_its_volume_while_no_node_can_take_it_from_a_drained_one() -> None:
    world, db, primary = a_database()
    for other in set(world.snapshot.nodes.ids()) - {primary}:
        world.set_availability(other, AVAILABILITY_PAUSE)
    world.set_availability(primary, AVAILABILITY_DRAIN)
    world.run(3600)
    assert f"its volume data is on {primary}, which is drained; move it to another node with its data" in waits(
        world, db
    )
    assert [task.node_id for task in world.serving(db)] == [primary]
    world.rules.at_rest(world)
    world.set_availability(primary, AVAILABILITY_ACTIVE)
    world.run(60)
    assert primaries(world, db) == {1: primary}


@pytest.mark.parametrize("down_for", [60.0, 3 * 86400.0])
def test_a_task_waits_for_a_lost_node(down_for: float) -> None:
    world, db, primary = a_database()
    world.cut(primary)  # the container keeps running there
    world.run(down_for)
    assert f"its volume data is on {primary}, which is not ready" in waits(world, db)
    world.heal(primary)
    world.run(60)
    assert primaries(world, db) == {1: primary}


@pytest.mark.parametrize("bond", ["volume", "constraint", "only node"])
def test_an_outage_does_not_restart_a_task_that_can_run_nowhere_else(bond: str) -> None:
    world = World(3, nodes=1 if bond == "only node" else 3)
    spec = with_volume(1) if bond == "volume" else service_spec(1)
    if bond == "constraint":
        spec.task.placement.constraints.append(f"node.id == {min(world.snapshot.nodes.ids())}")
    db = world.create_service("db", spec)
    world.run(10)
    (task,) = world.tasks(db)
    for seconds in (10, 600):
        world.cut(task.node_id)
        world.run(seconds)
        world.new_leader()
        world.heal(task.node_id)
        world.run(60)
        assert world.containers() == {task.id: task.node_id}
        assert [each.id for each in world.tasks(db)] == [task.id]
    world.rules.at_rest(world)


def test_an_update_during_an_outage_replaces_the_task_afterwards() -> None:
    world, db, primary = a_database()
    world.cut(primary)
    world.run(60)
    world.update_service(db, lambda spec: spec.task.container.env.append("A=1"))
    world.run(60)
    world.heal(primary)
    world.run(60)
    assert [task.revision_id for task in world.serving(db)] == [world.snapshot.services[db].revision_id]
    world.rules.at_rest(world)


def test_a_service_starts_again_if_the_client_of_a_restore_is_gone() -> None:
    world, db, primary = a_database()

    def stop_for_restore(seconds: int) -> None:
        request = SetServiceStoppedRequest(stopped=True, restored_volume="data", lease_seconds=seconds)
        if changes := stop_or_start(world.snapshot.services[db], request, world.now):
            world.commit("api", changes)

    for _ in range(4):
        stop_for_restore(15)
        world.run(10)
        assert not world.serving(db)
        assert [each.kind for each in service_findings(world.snapshot, world.now) if not each.note] == ["stopped"]
    world.new_leader()
    world.run(30)
    assert primaries(world, db) == {1: primary}

    stop_for_restore(0)
    world.run(600)
    assert not world.serving(db), "its volume is empty"
    assert [each.kind for each in unfinished_restore_or_deploy_findings(world.snapshot)] == ["restore-unfinished"]

    world.set_stopped(db, True)
    stop_for_restore(15)
    world.run(600)
    assert not world.serving(db), "a user stopped it"


def test_a_restored_swarm_does_not_mount_the_file_server_of_the_original() -> None:
    world, spec = World(3), with_volume(1)
    spec.task.container.mounts[0].volume.spec.options.update(type="nfs", o="addr=192.0.2.1", device=":/data")
    cluster = copy_of(require_cluster(world.snapshot))
    cluster.spec.labels["swarm.restored"] = "true"
    world.commit("api", [Update(cluster)])
    db, local = world.create_service("db", spec), service_spec(1)
    local.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="local", target="/data")
    web = world.create_service("web", local)
    world.run(60)
    assert "swarmctl swarm resume" in waits(world, db) and world.serving(web)
    cluster = copy_of(require_cluster(world.snapshot))
    cluster.spec.labels.clear()
    world.commit("api", [Update(cluster)])
    world.run(60)
    assert world.serving(db)


def start_empty(world: World, reference: str) -> None:
    request = PromoteVolumeRequest(reference=reference, empty=True)
    world.commit("api", promote(world.snapshot, request, world.now, ids=world.new_id))


def test_a_task_starts_empty_only_if_the_operator_asks_for_that() -> None:
    world, db, primary = a_database()
    other = next(id_ for id_ in sorted(world.snapshot.nodes.ids()) if id_ != primary)
    world.cut(primary)
    world.run(60)
    world.update_service(db, lambda spec: spec.task.placement.constraints.append(f"node.id == {other}"))
    world.run(60)
    assert waits(world, db)

    start_empty(world, "data")
    world.run(60)
    assert primaries(world, db) == {1: other}
    world.update_service(db, lambda spec: spec.task.placement.constraints.pop())
    world.heal(primary)
    world.run(60)
    assert primaries(world, db) == {1: other}, "it stays with the volume that it used last"


def test_the_way_out_for_one_slot_leaves_the_others_with_their_data() -> None:
    world = World(3, nodes=5)
    db = world.create_service("db", with_volume(3))
    world.run(10)
    before = primaries(world, db)
    world.cut(before[1])
    world.run(60)
    (waiting,) = [task for task in world.tasks(db) if is_live(task) and not task.node_id]
    start_empty(world, status_message_with_advice(world.snapshot, waiting).split()[-1])
    world.run(120)
    after = primaries(world, db)
    assert after[1] != before[1] and (after[2], after[3]) == (before[2], before[3])


def test_a_task_still_waits_if_its_node_was_removed() -> None:
    world, db, primary = a_database()
    world.cut(primary)
    world.run(60)
    assert waits(world, db)
    assert [
        (each.name, each.services) for each in data_existing_only_on(world.snapshot, world.snapshot.nodes[primary])
    ] == [("data", ["db"])]
    assert world.remove_node(primary)
    world.run(60)
    assert f"its volume data is on {primary}, which was removed from the swarm" in waits(world, db)
    start_empty(world, "data")
    world.run(60)
    assert primaries(world, db)[1] != primary


def test_a_task_with_a_cache_runs_elsewhere() -> None:
    world, db, primary = a_database(**{FRESH_LABEL: "true"})
    world.set_availability(primary, AVAILABILITY_DRAIN)
    world.run(60)
    assert primaries(world, db)[1] != primary


def test_a_slot_finds_its_volume_again_after_the_service_had_fewer() -> None:
    world = World(3, nodes=5)
    db = world.create_service("db", with_volume(3))
    world.run(10)
    before = primaries(world, db)
    world.scale(db, 1)
    world.run(60)
    (left,) = primaries(world, db)
    for node_id in {before[slot] for slot in before if slot != left}:
        world.set_availability(node_id, AVAILABILITY_DRAIN)
    world.scale(db, 3)
    world.run(60)
    assert primaries(world, db) == {left: before[left]}
    for node_id in before.values():
        world.set_availability(node_id, AVAILABILITY_ACTIVE)
    world.run(60)
    assert primaries(world, db) == before
    world.rules.at_rest(world)


def report_missing(world: World, node_id: str, *names: str) -> None:
    node = copy_of(world.snapshot.nodes[node_id])
    node.description.missing_volumes[:] = names
    world.commit("api", [Update(node)])


def restart_without(world: World, service_id: str, node_id: str, *names: str) -> None:
    """The node has lost these volumes, and the service's task there ends."""
    report_missing(world, node_id, *names)
    (task,) = [task for task in world.serving(service_id) if task.node_id == node_id]
    world.container_ends(world.agents[node_id], task.id)
    world.run(60)


def test_a_task_waits_while_its_node_misses_its_volume() -> None:
    world, db, primary = a_database()
    restart_without(world, db, primary, "data")
    assert (
        f"its volume data is missing on {primary}; bring the files back. Or start empty: swarmctl volume rm --node {primary}"
        in waits(world, db)
    )
    report_missing(world, primary)  # the files are back, or the operator gave them up
    world.run(60)
    assert primaries(world, db) == {1: primary}


def test_no_constraint_sends_a_task_away_from_its_missing_volume() -> None:
    world, db, primary = a_database()
    restart_without(world, db, primary, "data")
    world.update_service(db, lambda spec: spec.task.placement.constraints.append(f"node.id != {primary}"))
    world.run(60)
    assert f"its volume data is missing on {primary}" in waits(world, db)


@pytest.mark.parametrize(("labels", "missing"), [({FRESH_LABEL: "true"}, "data"), ({}, "other")])
def test_no_task_waits_for_a_missing_cache_or_for_the_volume_of_others(labels: dict[str, str], missing: str) -> None:
    world, db, primary = a_database(**labels)
    restart_without(world, db, primary, missing)
    assert primaries(world, db) == {1: primary}


@pytest.mark.parametrize("is_global", [False, True])
def test_only_the_task_whose_volume_is_missing_waits(is_global: bool) -> None:
    world, spec = World(3, nodes=3), with_volume(3)
    if is_global:
        getattr(spec.mode, "global").SetInParent()
    else:
        spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="log-{{.Task.Slot}}", target="/log")
    db = world.create_service("db", spec)
    world.run(10)
    first, *others = world.serving(db)
    restart_without(world, db, first.node_id, "data" if is_global else f"log-{first.slot}")
    assert {task.id for task in world.serving(db)} == {task.id for task in others}
    report_missing(world, first.node_id)
    world.run(60)
    assert len(world.serving(db)) == 3


def test_scaling_down_keeps_the_first_replica_even_if_it_has_just_crashed() -> None:
    world, db, primary = a_database()
    world.scale(db, 2)
    world.run(10)
    world.container_ends(world.agents[primary], world.serving(db)[0].id)
    world.scale(db, 1)
    world.run(60)
    assert primaries(world, db) == {1: primary}
