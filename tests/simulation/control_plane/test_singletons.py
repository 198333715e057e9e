"""A slot of a singleton never runs twice. The world checks that each second, and at each start of a container."""

import random

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.basics.names import SINGLETON_LABEL
from swarm.specs.scheduling import declarations
from swarm.specs.scheduling.leases import CLOCK_ERROR
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import UpdateServiceRequest

from orchestrator.core.controllers import leases
from orchestrator.core.controllers.stall_reason import stall_reason
from orchestrator.core.queries import singletons
from orchestrator.core.services import changes
from orchestrator.core.services.canaries import turn_update_into_canary
from orchestrator.core.services.undoing import default_rollback_revision
from orchestrator.core.store import Update, copy_of
from tests.support.simulations.control_plane.leasing import LeasingWorld
from tests.support.simulations.control_plane.pods import PodRules, pod
from tests.support.simulations.control_plane.specs import job
from tests.support.simulations.control_plane.world import service_spec


def singleton(spec: types.ServiceSpec | None = None, grace_period: int = 0) -> types.ServiceSpec:
    spec = spec or service_spec(1)
    spec.labels[SINGLETON_LABEL] = "true"
    spec.task.container.stop_grace_period.FromSeconds(grace_period)
    spec.update.order = spec.rollback.order = types.UPDATE_ORDER_START_FIRST
    return spec


def running(spec: types.ServiceSpec | None = None) -> tuple[LeasingWorld, types.Task]:
    world = LeasingWorld(1)
    beat = world.create_service("beat", spec or singleton())
    world.run(10)
    (task,) = world.serving(beat)
    return world, task


def reason(world: LeasingWorld) -> str:
    return stall_reason(world.snapshot, world.snapshot.services.by_name("beat"), world.now)


def test_it_survives_a_short_gap() -> None:
    world, task = running()
    world.cut(task.node_id)
    world.run(12)
    world.heal(task.node_id)
    world.run(60)
    assert [each.id for each in world.tasks(task.service_id)] == list(world.containers()) == [task.id]


@pytest.mark.parametrize("fault", ["cut", "crash", "force_out"])
def test_it_returns_elsewhere_when_the_lease_has_expired(fault: str) -> None:
    world, task = running()
    getattr(world, fault)(task.node_id)
    world.run(22)
    assert "is a singleton, and waits up to 28 s until the lease of its old task on" in reason(world)
    world.run(13)
    assert [each.node_id != task.node_id for each in world.serving(task.service_id)] == [True]


@pytest.mark.parametrize("change", ["update", "drain", "shutdown", "scale"])
def test_a_planned_stop_takes_the_whole_grace_period(change: str) -> None:
    world, task = running(singleton(grace_period=120))
    if change == "update":
        world.update_service(task.service_id, lambda spec: spec.task.container.env.append("A=1"))
    elif change == "drain":
        world.set_availability(task.node_id, types.AVAILABILITY_DRAIN)
    elif change == "shutdown":
        node = copy_of(world.snapshot.nodes[task.node_id])
        node.description.shutting_down = True
        world.commit("dispatcher", [Update(node)])
    else:
        world.scale(task.service_id, 0)
        world.run(1)
        world.scale(task.service_id, 1)
    world.run(115)
    assert list(world.containers()) == [task.id]
    world.run(15)
    assert len(world.serving(world.snapshot.services.by_name("beat").id)) == 1 and not world.killed


def recreate(world: LeasingWorld, spec: types.ServiceSpec) -> None:
    world.remove_service(world.snapshot.services.by_name("beat").id)
    while world.snapshot.services.by_name("beat"):
        world.run(1)
    world.create_service("beat", spec)


def test_a_new_service_waits_for_the_task_of_the_removed_one() -> None:
    world, task = running()
    world.cut(task.node_id)
    recreate(world, singleton())
    world.run(10)
    assert f"the lease of its old task on {task.node_id}" in reason(world)
    world.run(25)
    assert world.serving(world.snapshot.services.by_name("beat").id)


def test_the_label_replaces_a_running_task_and_so_does_its_removal() -> None:
    spec = singleton(grace_period=5)
    del spec.labels[SINGLETON_LABEL]
    world, task = running(spec)
    for value in ("true", "false"):
        world.update_service(task.service_id, lambda spec, value=value: spec.labels.update({SINGLETON_LABEL: value}))
        for _ in range(60):
            world.run(0.5)
            assert len(world.containers()) <= 1
        assert [bool(each.lease) for each in world.serving(task.service_id)] == [value == "true"]


def test_the_runs_of_a_cron_job_take_turns() -> None:
    world = LeasingWorld(1)
    world.job_seconds = (70.0, 70.0)
    spec = job(cron="* * * * *", policy=types.CONCURRENCY_POLICY_ALLOW)
    spec.labels[SINGLETON_LABEL] = "true"
    world.create_service("beat", spec)
    world.run(300)
    assert len(world.completions) >= 3 and not world.killed


def test_a_task_that_had_yet_to_start_gets_a_new_lease_when_its_node_returns() -> None:
    world, spec = LeasingWorld(1, nodes=2), singleton()
    getattr(spec.mode, "global").SetInParent()
    beat = world.create_service("beat", spec)
    world.run(0.001)
    world.cut("n2")
    world.run(60)
    world.heal("n2")
    world.run(10)
    assert len(world.serving(beat)) == 2


def test_a_canary_is_refused_and_settings_without_their_effect_are_named() -> None:
    world, task = running()
    service, spec = world.snapshot.services[task.service_id], singleton(service_spec(2, "better"))
    spec.name = "beat"
    update = changes.update_service(world.snapshot, service, spec, service.meta.version, ids=world.new_id)
    assert update.warnings == [
        "service beat is a singleton, but still runs one task per replica; for one task in the whole swarm, give it one replica"
    ]
    with pytest.raises(FailedPrecondition, match="a canary must not run beside its tasks"):
        turn_update_into_canary(
            world.snapshot, service, update.changes, UpdateServiceRequest(spec=spec, canary_tasks=1), world.now
        )


def live(seed: int, **defects: bool) -> None:
    """Partitions, pauses, drains, updates, removals, new leaders and late answers."""
    rng = random.Random(seed)
    world = LeasingWorld(seed, nodes=5, clock_error=CLOCK_ERROR, **defects)
    spec = singleton(service_spec(rng.choice((1, 1, 2))), rng.choice((0, 5, 45)))
    if rng.random() < 0.2:
        spec.task.placement.constraints.append("node.hostname==n1")
    world.create_service("beat", spec)
    world.run(10)
    for step in range(25):
        beat = world.snapshot.services.by_name("beat")
        busy = sorted(set(world.containers().values()))
        node_id = rng.choice(busy if busy and rng.random() < 0.7 else sorted(world.agents))
        world.slow_answers = rng.choice((0.0, 0.0, 15.0))
        match rng.randrange(11):
            case 0 | 1 if world.agents[node_id].reachable:
                world.cut(node_id)
            case 2:
                world.elect()
            case 3:
                world.set_availability(node_id, rng.choice((types.AVAILABILITY_ACTIVE, types.AVAILABILITY_DRAIN)))
            case 4:
                world.update_service(beat.id, lambda spec, step=step: spec.task.container.env.append(f"V{step}=1"))
            case 5 if default_rollback_revision(world.snapshot, beat):
                world.roll_back(beat.id)
            case 6 if world.agents[node_id].reachable:
                world.pause(node_id, rng.choice((3.0, 25.0, 100.0)), whole_host=rng.random() < 0.5)
            case 7 if len(world.agents) > 3 and node_id != "n1":
                world.force_out(node_id)
            case 8:
                recreate(world, spec)
            case _:
                for other in sorted(world.agents):
                    world.heal(other)
        world.run(rng.choice((1.0, 5.0, 20.0, 50.0)))
    world.slow_answers = 0.0
    for node_id in sorted(world.agents):
        world.set_availability(node_id, types.AVAILABILITY_ACTIVE)
        world.heal(node_id)
    world.run(300)
    world.rules.at_rest(world)
    assert len(world.containers()) == spec.mode.replicated.replicas


@pytest.mark.parametrize("seed", range(40))
def test_a_slot_never_runs_twice(seed: int) -> None:
    live(seed)


@pytest.mark.slow
@pytest.mark.parametrize(
    "defect", ["counts_from_answer", "clock_sleeps", "short wait", "forgets removed services", "no label"]
)
def test_a_planted_defect_is_noticed(defect: str, monkeypatch: pytest.MonkeyPatch) -> None:
    if defect == "short wait":
        monkeypatch.setattr(leases, "TAKEOVER_DELAY", 15.0)
    elif defect == "forgets removed services":
        monkeypatch.setattr(singletons, "_tasks_of_removed_services", lambda *_: ())
    elif defect == "no label":
        monkeypatch.setattr(declarations, "SINGLETON_LABEL", "misspelled")
    with pytest.raises(AssertionError, match="runs twice"):
        for seed in range(100):
            live(seed, **({} if " " in defect else {defect: True}))


def test_a_sidecar_that_gets_the_label_is_replaced_and_never_runs_twice() -> None:
    world = LeasingWorld(1)
    main, sidecar = pod("A", "A", replicas=1, order=types.UPDATE_ORDER_START_FIRST).services
    world.create_network("shop_default")
    world.rules = PodRules()
    web, beat = world.create_service(main.name, main), world.create_service(sidecar.name, sidecar)
    world.run(10)
    world.update_service(beat, lambda spec: spec.labels.update({SINGLETON_LABEL: "true"}))
    world.run(10)
    (task,) = world.serving(beat)
    assert task.lease and task.partner_id
    world.cut(task.node_id)
    world.run(40)
    assert world.serving(beat)[0].node_id == world.serving(web)[0].node_id != task.node_id
