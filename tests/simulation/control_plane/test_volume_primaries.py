"""Volumes with copies: lost primary nodes, leases, moves and drains, under partitions, new leaders and wrong clocks."""

import random

import pytest
from swarm.basics.clock import seconds_of
from swarm.specs.scheduling.leases import CLOCK_ERROR, LEASE
from swarm.v1.types_pb2 import (
    AVAILABILITY_ACTIVE,
    AVAILABILITY_DRAIN,
    NODE_STATE_DOWN,
    UPDATE_ORDER_START_FIRST,
    UPDATE_ORDER_STOP_FIRST,
    UPDATE_STATE_COMPLETED,
    ServiceSpec,
    Volume,
)

from orchestrator.core.controllers.volumes import primaries
from orchestrator.core.store import Update, copy_of
from orchestrator.core.store.states import is_live
from orchestrator.core.volumes import failover
from orchestrator.features.findings.storage.waits import status_message_with_advice
from tests.support.simulations.control_plane.copying import CopyingWorld


def primary_of(world: CopyingWorld) -> str:
    (task,) = world.serving(world.db)
    assert task.node_id == world.volume.home.node_id
    return task.node_id


def waits(world: CopyingWorld) -> str:
    down = world.snapshot.nodes.ids_in_state(NODE_STATE_DOWN)
    (task,) = [task for task in world.tasks(world.db) if is_live(task) and task.node_id not in down]
    assert not task.node_id
    return status_message_with_advice(world.snapshot, task)


def decide(world: CopyingWorld, **primary: str) -> None:
    """Writes the operator's decision, as the API does."""
    changed = copy_of(world.volume)
    for name, value in primary.items():
        setattr(changed.home, name, value)
    world.commit("api", [Update(changed)])


def set_grace_period(world: CopyingWorld, service_id: str, seconds: int) -> None:
    world.update_service(service_id, lambda spec: spec.task.container.stop_grace_period.FromSeconds(seconds))


def test_a_volume_has_one_primary_and_copies_elsewhere() -> None:
    world = CopyingWorld(1, copies=2)
    world.run(200)
    primary = primary_of(world)
    copies = [copy.node_id for copy in world.volume.copies]
    assert len(copies) == 2 and primary not in copies
    assert all(len(world.records(node_id)) > 100 for node_id in copies)


def test_without_a_failover_time_the_tasks_wait_until_the_operator_decides() -> None:
    world = CopyingWorld(1)
    world.run(200)
    primary = primary_of(world)
    (copy,) = [copy.node_id for copy in world.volume.copies]
    world.cut(primary)
    world.run(3600)
    assert f"its volume data is on {primary}, which is not ready" in waits(world)
    assert "swarmctl volume promote data (continues from the copy of 1970-01-12" in waits(world)
    decide(world, promoted_node_id=copy)
    world.run(30)
    assert primary_of(world) == copy and world.volume.home.generation == 2
    world.heal(primary)
    world.run(30)
    assert primary_of(world) == copy and world.users() == [copy], "the old primary node has stopped its tasks"


def test_a_primary_that_returns_continues() -> None:
    world = CopyingWorld(1, failover=600)
    world.run(200)
    primary = primary_of(world)
    world.cut(primary)
    world.run(300)
    assert not world.users(), "the lease has ended"
    world.heal(primary)
    world.run(30)
    assert primary_of(world) == primary and world.volume.home.generation == 1


@pytest.mark.parametrize("failover", [0.0, 60.0])
def test_the_newest_copy_takes_over_after_the_failover_time(failover: float) -> None:
    world = CopyingWorld(1, failover=failover)
    world.run(200)
    primary = primary_of(world)
    world.cut(primary)
    world.run(max(failover, LEASE) - 1)
    assert not world.serving(world.db)
    world.run(20)
    assert primary_of(world) != primary
    assert primary not in [copy.node_id for copy in world.volume.copies]


def test_a_drained_node_sends_its_volume_away_while_the_tasks_run() -> None:
    world = CopyingWorld(1, copies=0, nodes=3)
    changed = copy_of(world.volume)
    changed.spec.backups.target = "/backups"
    world.commit("api", [Update(changed)])
    world.run(100)
    primary = primary_of(world)
    world.set_availability(primary, AVAILABILITY_DRAIN)
    world.run(4)
    assert primary_of(world) == primary, "there is no copy yet"
    world.run(30)
    assert primary_of(world) != primary
    assert not world.volume.home.HasField("contents_at"), "nothing was lost"


@pytest.mark.parametrize("order", [UPDATE_ORDER_STOP_FIRST, UPDATE_ORDER_START_FIRST], ids=["stop", "start"])
@pytest.mark.parametrize("cause", ["move", "drain", "failover"])
@pytest.mark.parametrize("moment", ["update first", "volume first", "same round"])
def test_an_update_finishes_while_its_volume_changes_the_node(order: int, cause: str, moment: str) -> None:
    world = CopyingWorld(1, failover=30)
    world.run(70)
    source, target = primary_of(world), world.volume.copies[0].node_id
    leave = {
        "move": lambda: decide(world, next_node_id=target),
        "drain": lambda: world.set_availability(source, AVAILABILITY_DRAIN),
        "failover": lambda: world.cut(source),
    }[cause]

    def change(spec: ServiceSpec) -> None:
        spec.task.container.image, spec.update.order, spec.update.monitor.seconds = "better", order, 20

    if moment == "update first":
        world.update_service(world.db, change)
        world.run(0.1)
    leave()
    while moment != "update first" and not world.volume.home.HasField("leaving_since"):
        world.run(0.001 if moment == "same round" else 1)
    world.update_service(world.db, change)
    world.run(90)
    service = world.snapshot.services[world.db]
    assert service.update_status.state == UPDATE_STATE_COMPLETED
    assert [(task.node_id, task.revision_id) for task in world.serving(world.db) if task.node_id != source] == [
        (target, service.revision_id)
    ]


def test_a_move_whose_target_is_lost_leaves_the_service_where_it_is() -> None:
    world = CopyingWorld(1)
    world.run(100)
    primary = primary_of(world)
    target = next(node_id for node_id in sorted(world.agents) if node_id != primary)
    decide(world, next_node_id=target)
    while not world.volume.home.HasField("leaving_since"):
        world.run(0.5)
    world.cut(target)
    world.run(30)
    assert primary_of(world) == primary and not world.volume.home.next_node_id


@pytest.mark.parametrize("failover", [None, 60.0])
@pytest.mark.parametrize("silent", ["source", "target"])
@pytest.mark.parametrize(("gap", "moves"), [(10, True), (45, True), (90, False)])
def test_a_move_outlasts_a_gap(failover: float | None, silent: str, gap: float, moves: bool) -> None:
    world = CopyingWorld(1, failover=failover)
    world.compares = False
    world.run(100)
    source, copied = primary_of(world), world.volume.copies[0].node_id
    target = next(node_id for node_id in sorted(world.agents) if node_id not in (source, copied))
    decide(world, next_node_id=target)
    world.run(5)
    world.cut(source if silent == "source" else target)
    world.run(gap)
    world.heal(source if silent == "source" else target)
    world.run(60)
    assert world.volume.home.next_node_id == (target if moves else "")
    if moves:
        assert primary_of(world) == source, "it still awaits its comparison"
        world.compares = True
        world.run(60)
        assert primary_of(world) == target


@pytest.mark.slow
@pytest.mark.parametrize(
    "emergency", [None, {"description": {"shutting_down": True}}, {"status": {"unfit": {"spared": 1}}}]
)
def test_a_move_waits_for_its_comparison_until_there_is_an_emergency(emergency: dict | None) -> None:
    world = CopyingWorld(1)
    world.compares = False
    world.run(100)
    primary, target = primary_of(world), world.volume.copies[0].node_id
    decide(world, next_node_id=target)
    world.run(900)
    assert primary_of(world) == primary and not world.volume.home.HasField("leaving_since")
    world.compares = emergency is None
    node = copy_of(world.snapshot.nodes[primary])
    node.MergeFrom(type(node)(**emergency or {}))
    world.commit("dispatcher", [Update(node)])
    world.run(40)
    assert primary_of(world) == target and not world.volume.home.HasField("contents_at")


def stopping_slowly(seed: int = 1) -> tuple[CopyingWorld, str]:
    """A world whose primary node is drained, and has just begun a stop of two minutes."""
    world = CopyingWorld(seed, failover=0, clock_error=CLOCK_ERROR)
    set_grace_period(world, world.db, 120)
    world.run(70)
    primary = primary_of(world)
    world.set_availability(primary, AVAILABILITY_DRAIN)
    while not world.volume.home.HasField("leaving_since"):
        world.run(0.5)
    return world, primary


def test_a_drain_with_failover_honours_the_grace_period() -> None:
    world, primary = stopping_slowly()
    world.run(60)
    world.elect()
    world.run(55)
    assert world.users() == [primary]
    world.run(25)
    assert primary_of(world) != primary and not world.killed and not world.volume.home.HasField("contents_at")


@pytest.mark.parametrize("cause", ["unfit", "promoted"])
def test_the_lease_is_not_renewed_for_an_unfit_node_or_after_a_promotion(cause: str) -> None:
    world, primary = stopping_slowly()
    if cause == "unfit":
        node = copy_of(world.snapshot.nodes[primary])
        node.status.unfit.spared = 1
        world.commit("dispatcher", [Update(node)])
    else:
        decide(world, promoted_node_id=world.volume.home.next_node_id)
    world.run(LEASE + 10)
    assert world.killed and primary not in world.users()


def cut_off_while_stopping(seed: int) -> None:
    world, primary = stopping_slowly(seed)
    world.run(world.rng.uniform(0, 110))
    world.cut(primary)
    world.run(world.rng.uniform(0, 30))
    if world.rng.random() < 0.5:
        world.elect()
    world.run(50)
    assert primary_of(world) != primary


@pytest.mark.parametrize("seed", range(12))
def test_a_host_that_is_cut_off_during_its_grace_period_never_overlaps_with_its_successor(seed: int) -> None:
    cut_off_while_stopping(seed)


@pytest.mark.slow
def test_a_leader_that_counts_the_grace_period_as_waiting_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def since_leaving(self, volume: Volume, steady: float) -> float:
        return self._leaving.elapsed(volume.id, volume.home.leaving_since.seconds or None, steady)

    monkeypatch.setattr(primaries.VolumePrimaries, "_seconds_since_leaving", since_leaving)
    monkeypatch.setattr(failover, "failover_time", lambda *_: 0.0)
    with pytest.raises(AssertionError, match="use the volume at once"):
        for seed in range(12):
            cut_off_while_stopping(seed)


@pytest.mark.slow
def test_services_with_long_grace_periods_stop_first_while_the_site_serves() -> None:
    world = CopyingWorld(1, failover=30)
    workers = {}
    for name, seconds in (("mail", 40), ("video", 120)):
        spec = copy_of(world.snapshot.services[world.db]).spec
        spec.task.container.stop_grace_period.FromSeconds(seconds)
        workers[name] = world.create_service(name, spec)
    world.run(70)
    primary = primary_of(world)
    world.set_availability(primary, AVAILABILITY_DRAIN)
    world.run(100)
    assert not world.serving(workers["video"])
    assert world.serving(workers["mail"]) and world.serving(world.db)
    outage = 0
    for _ in range(120):
        world.run(1)
        outage += not world.serving(world.db)
    assert outage < 15
    assert primary_of(world) != primary and all(map(world.serving, workers.values())) and not world.killed


def test_a_database_stops_last_whatever_its_grace_period() -> None:
    world = CopyingWorld(1)
    set_grace_period(world, world.db, 300)
    spec = copy_of(world.snapshot.services[world.db]).spec
    spec.task.container.stop_grace_period.FromSeconds(60)
    worker = world.create_service("worker", spec)
    world.run(400)
    (db,) = map(copy_of, world.serving(world.db))
    db.status.open_ports.append(5432)
    world.report(world.agents[db.node_id], db.id, db.status)
    decide(world, next_node_id=world.volume.copies[0].node_id)
    world.run(30)
    assert world.serving(world.db) and not world.serving(worker)


def test_a_cancelled_move_starts_the_services_again_that_stopped_first() -> None:
    world = CopyingWorld(1)
    spec = copy_of(world.snapshot.services[world.db]).spec
    spec.task.container.stop_grace_period.FromSeconds(60)
    worker = world.create_service("worker", spec)
    world.run(70)
    (site,) = world.serving(world.db)
    decide(world, next_node_id=world.volume.copies[0].node_id)
    world.run(30)
    assert list(world.volume.home.stopping_first) == [worker]
    decide(world, next_node_id="")
    world.run(60)
    assert world.serving(worker) and world.serving(world.db) == [site]


def live(seed: int, **defects: bool) -> None:
    """Partitions, pauses, drains, moves, new leaders and late answers. The world checks each start of a container."""
    rng = random.Random(seed)
    world = CopyingWorld(
        seed,
        failover=rng.choice((0.0, 5.0, 60.0)),
        clock_error=CLOCK_ERROR,
        **defects,
    )
    set_grace_period(world, world.db, rng.choice((0, 45, 120)))
    world.run(rng.uniform(60, 130))
    for _ in range(30):
        node_id = rng.choice(sorted(world.agents))
        if rng.random() < 0.5:
            node_id = world.volume.home.node_id
        world.slow_answers = rng.choice((0.0, 0.0, 15.0))
        match rng.randrange(7):
            case 0 | 1 if world.agents[node_id].reachable:
                world.cut(node_id)
            case 2:
                world.elect()
            case 3:
                world.set_availability(node_id, rng.choice((AVAILABILITY_ACTIVE, AVAILABILITY_DRAIN)))
            case 4 if world.is_up(world.volume.home.node_id):
                decide(world, next_node_id=node_id if node_id != world.volume.home.node_id else "")
            case 5 if world.agents[node_id].reachable:
                world.pause(node_id, rng.choice((3.0, 25.0, 100.0)), whole_host=rng.random() < 0.5)
            case _:
                for other in sorted(world.agents):
                    if not world.agents[other].reachable:
                        world.heal(other)
        world.run(rng.choice((1.0, 5.0, 20.0, 70.0)))
    for node_id in sorted(world.agents):
        world.set_availability(node_id, AVAILABILITY_ACTIVE)
        if not world.agents[node_id].reachable:
            world.heal(node_id)
    world.run(700)
    primary_of(world)


@pytest.mark.parametrize("seed", range(8))
def test_two_nodes_never_use_a_volume_at_once(seed: int) -> None:
    live(seed)


@pytest.mark.parametrize("defect", ["counts_from_answer", "clock_sleeps"])
@pytest.mark.slow
def test_a_lease_that_is_counted_wrongly_is_noticed(defect: str) -> None:
    with pytest.raises(AssertionError, match="use the volume at once"):
        for seed in range(60):
            live(seed, **{defect: True})


def test_a_leader_that_does_not_restart_the_wait_is_noticed(monkeypatch: pytest.MonkeyPatch) -> None:
    def since_written(_: object, volume: Volume, steady: float) -> float:
        """By its own clock, since the time that its predecessor wrote."""
        primary = volume.home
        return min(steady - seconds_of(primary.leaving_since), 500.0) if primary.HasField("leaving_since") else 0.0

    monkeypatch.setattr(primaries.VolumePrimaries, "_seconds_since_leaving", since_written)
    with pytest.raises(AssertionError, match="use the volume at once"):
        for seed in range(60):
            live(seed)
