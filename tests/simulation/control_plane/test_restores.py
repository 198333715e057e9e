"""Which release a restore returns to. `tests/support/simulations/swarm/forge.py` plays whole restores, with real agents."""

import pytest
from swarm.basics.clock import timestamp
from swarm.basics.errors import InvalidArgument
from swarm.specs.storage.backup_sets import as_tags
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import Backup, RestoreStackRequest
from swarm.v1.stacks_pb2 import StackRestore

from orchestrator.api.restores import steps
from orchestrator.api.restores.plan import plan_restore
from orchestrator.core.controllers.expected_tasks import expected_task_count
from orchestrator.core.queries.clones import stored_stack_or_empty
from orchestrator.core.store import Create, Update, copy_of, kinds
from orchestrator.features.delivery.releases.history import KEPT_RELEASES
from orchestrator.features.findings.storage.backups import stack_restore_findings
from tests.support.simulations.control_plane.stacks import OWN, StackWorld


@pytest.fixture
def world() -> StackWorld:
    made = StackWorld(1)
    spec = types.VolumeSpec(name="shop_data", labels=OWN, backups={"target": "/backups", "secret": "vault"})
    made._api([Create(types.Volume(id="data", spec=spec))])
    made.release("A")
    return made


def back_up(world: StackWorld, *, has_drift: bool = False) -> RestoreStackRequest:
    release, volume = world.releases[-1], copy_of(world.snapshot.table(kinds.VOLUME)["data"])
    label = volume.backup.sets.add(at=timestamp(int(world.now)), release_id=release.id)
    world._api([Update(volume)])
    label.MergeFrom(types.BackupSet(release=release.number, volumes=["shop_data"], has_drift=has_drift))
    backup = Backup(id="1", contents_at=label.at, tags=as_tags(label))
    return RestoreStackRequest(name="shop", volumes=[{"name": "shop_data", "backup": backup}])


def change_by_hand(world: StackWorld) -> None:
    world.update_service(world.service("worker").id, lambda spec: spec.task.container.env.append("TUNED=1"))
    world.run(60)


@pytest.mark.slow
def test_the_release_of_a_set_outlives_the_history_and_returns_without_its_migration(world: StackWorld) -> None:
    request = back_up(world)
    for number in range(KEPT_RELEASES + 1):
        world.release(f"B{number}")
    assert [each.number for each in world.releases][:2] == [1, 3]
    stack = copy_of(stored_stack_or_empty(world.snapshot, "shop"))
    stack.restore.CopyFrom(plan_restore(world.snapshot, request))
    world._api([Update(stack)])
    tasks = {task.id for task in world.snapshot.tasks.of_service(world.service("migrate").id)}
    for step in (
        steps.stop,
        lambda _, stack: steps.begin_starting(stack),
        lambda snapshot, stack: steps.return_to_release(snapshot, stack, world.now, world.new_id),
        steps.finish,
    ):
        world._write(step(world.snapshot, stored_stack_or_empty(world.snapshot, "shop")))
        world.run(60)
    assert world.versions() == {"A"} and len(world.task_ids("web")) == 2
    assert {task.id for task in world.snapshot.tasks.of_service(world.service("migrate").id)} <= tasks


@pytest.mark.slow
def test_a_service_that_the_release_brings_back_waits_for_its_stopped_dependency(world: StackWorld) -> None:
    world.release("B", extra="good")
    request = back_up(world)
    world.release("C")
    stack = copy_of(stored_stack_or_empty(world.snapshot, "shop"))
    stack.restore.CopyFrom(plan_restore(world.snapshot, request))
    world._api([Update(stack)])
    for step in (
        steps.stop,
        lambda _, stack: steps.begin_starting(stack),
        lambda snapshot, stack: steps.return_to_release(snapshot, stack, world.now, world.new_id),
    ):
        world._write(step(world.snapshot, stored_stack_or_empty(world.snapshot, "shop")))
        world.run(30)
    assert steps.is_written(world.snapshot, stored_stack_or_empty(world.snapshot, "shop"))
    world._write(steps.finish(world.snapshot, stored_stack_or_empty(world.snapshot, "shop")))
    world.finish()
    assert world.versions() == {"B"} and world.task_ids("extra")


def test_a_restore_says_that_the_stack_is_down_and_shortens_grace_periods(world: StackWorld) -> None:
    def shown() -> tuple[str, str]:
        (found,) = stack_restore_findings(world.snapshot)
        return found.severity, found.problem

    stack = copy_of(stored_stack_or_empty(world.snapshot, "shop"))
    stack.restore.CopyFrom(plan_restore(world.snapshot, back_up(world)))
    stack.restore.id = "r1"
    world._api([Update(stack)])
    assert shown() == ("note", "is being restored; its services run while the swarm fetches its backups")
    (worker,) = world.serving(world.service("worker").id)
    world.agents[worker.node_id].busy.add(worker.id)  # so it does not stop
    world._write(steps.stop(world.snapshot, stack))
    world.run(5)
    assert shown() == ("critical", "is down for its restore, which waits until shop_worker.1 has stopped")
    assert world.snapshot.tasks[worker.id].has_short_grace
    assert expected_task_count(world.snapshot, world.service("web")) == 2
    world.agent_step(world.agents[worker.node_id], worker.id)
    assert shown()[1].endswith("waits until the swarm has replaced the files of shop_data")


def test_a_manual_change_is_undone_only_if_it_came_after_the_set(world: StackWorld) -> None:
    before = back_up(world)
    assert plan_restore(world.snapshot, before).release == 0, "it runs already"
    change_by_hand(world)
    after = back_up(world, has_drift=True)
    assert [plan_restore(world.snapshot, each).release for each in (before, after)] == [1, 0]
    world.release("B")  # this adopts the change as release 2
    assert [plan_restore(world.snapshot, each).release for each in (before, after)] == [1, 2]


def test_the_plan_warns_if_the_swarm_is_older_than_the_set(world: StackWorld) -> None:
    request = back_up(world)
    request.volumes[0].backup.tags.extend(["release=5", "release-id=unknown"])
    plan = plan_restore(world.snapshot, request)
    assert (plan.stage, plan.release) == (StackRestore.STAGE_FETCHING, 0)
    assert plan.warnings == [
        "the services may not fit these backups, because the swarm cannot return to their release 5"
    ]


def test_the_volume_of_another_stack_is_refused(world: StackWorld) -> None:
    request = back_up(world)
    request.volumes[0].name = "blog_data"
    with pytest.raises(InvalidArgument, match="shop_data"):
        plan_restore(world.snapshot, request)


def test_a_restore_waits_until_the_tasks_of_lost_nodes_are_marked_for_shutdown(world: StackWorld) -> None:
    """Otherwise their volumes could not be promoted."""
    down = [copy_of(node) for node in world.snapshot.nodes]
    for node in down:
        node.status.state = types.NODE_STATE_DOWN
    stack = stored_stack_or_empty(world.snapshot, "shop")
    (stops,) = steps.stop(world.snapshot, stack)
    assert not steps.have_stopped(world.snapshot.with_changes([*stops, *map(Update, down)]), stack)
