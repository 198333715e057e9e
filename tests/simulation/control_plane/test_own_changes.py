"""Releases and rollbacks while other users change the same stack. The user is ann, and bob interferes."""

import pytest
from swarm.basics.packing import packed
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import UpdateObjectRequest
from swarm.v1.stacks_pb2 import RehearsalSpec

from orchestrator.core.objects.plain import update_object
from orchestrator.core.services.edits import KEPT_EDITS, record_failed_command
from orchestrator.core.store import copy_of, kinds
from orchestrator.features.delivery.releases.contents import (
    capture_stack,
    objects_changed_since_release,
    stack_of_release,
)
from orchestrator.features.delivery.requests.approval import approve
from orchestrator.features.delivery.requests.rollbacks import roll_back
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.databases import DataWorld, forum
from tests.support.simulations.control_plane.requests import RequestWorld, ask, failing_late, files, update
from tests.support.simulations.control_plane.stacks import version_of

pytestmark = pytest.mark.slow

NOWHERE = "node.labels.zoen==a"


@pytest.fixture
def world() -> RequestWorld:
    """Release 1 has the version A, and release 2 has B."""
    made = RequestWorld(1)
    made.user = "ann"
    made.submit(files("B"))
    made.finish()
    return made


def rotate(world, key: str) -> None:
    secret = copy_of(world.snapshot.table(kinds.SECRET).by_name("shop_key"))
    secret.spec.data = b"fresh"
    request = UpdateObjectRequest(reference=secret.id, spec=packed(secret.spec), version=secret.meta.version)
    world._api(update_object(world.snapshot, kinds.SECRET, request, ids=world.new_id))
    update(world, key)


def variables(world, key: str) -> list[str]:
    return list(world.service(key).spec.task.container.env)


def behind_migration(world):
    """Release 4 has the version D, and waits for the migration of release 3."""
    world.job_seconds = (60, 60)
    world.submit(files("C"))
    world.run(5)
    world.job_seconds = (1, 1)
    stack = files("D")
    stack.secrets[0].data = b"B"
    return stack


@pytest.mark.parametrize("action", [types.FAILURE_ACTION_ROLLBACK, types.FAILURE_ACTION_PAUSE])
def test_the_rollback_of_a_failed_release_keeps_what_a_colleague_has_changed(world, action) -> None:
    world.submit(failing_late(world, action))
    world.run(3)
    rotate(world, "worker")
    update(world, "worker", "FIX=1", replicas=2)
    world.run(34)
    spec, tasks = world.service("worker").spec, world.task_ids("worker")
    world.finish()
    world.ask(roll_back)  # `deploy || rollback`
    assert world.service("web").spec.task.container.image == "good" and has_served(world.releases[-1])
    assert (world.service("worker").spec, world.task_ids("worker")) == (spec, tasks)
    assert world.snapshot.table(kinds.SECRET).by_name("shop_key").spec.data == b"fresh"
    assert "bob changed replicas, variable FIX of service shop_worker" in "".join(world.releases[-1].warnings)
    warnings = "".join(warning for release in world.releases for warning in release.warnings)
    assert "keeps the newer content of shop_key" in warnings and "brings back" not in warnings
    drifted = objects_changed_since_release(
        stack_of_release(world.snapshot, world.releases[-1]), capture_stack(world.snapshot, "shop")
    )
    assert {"worker", "secret key"} <= set(drifted)
    world.ask(roll_back)
    assert variables(world, "worker") == ["VERSION=B"]


@pytest.mark.parametrize("by_release", [True, False])
def test_a_failed_update_keeps_a_later_change_of_the_same_tasks(world, by_release) -> None:
    stack = failing_late(world)
    if by_release:
        world.submit(stack)
    else:
        spec = copy_of(world.service("web")).spec
        spec.update.CopyFrom(stack.services[1].update)
        spec.task.container.image = "late"
        ask(world, "web", "ann", spec=spec, version=world.service("web").meta.version)
    world.run(5)
    rotate(world, "web")
    world.run(240)
    specs = [world.snapshot.revisions[task.revision_id].spec for task in world.serving(world.service("web").id)]
    containers = [spec.task.container for spec in specs]
    running = [(each.image, world.snapshot.get(kinds.SECRET, each.secrets[0].id).spec.data) for each in containers]
    assert running == [("good", b"fresh")] * 2


def test_a_later_change_that_fails_alone_is_undone_too(world) -> None:
    before = world.service("worker").spec
    update(world, "worker", "MINE=1", user="ann")
    world.request(world.service("worker").id, lambda spec: setattr(spec.task.container, "image", "crashing"))
    world.run(90)
    assert world.service("worker").spec == before and len(world.task_ids("worker")) == 1


def test_a_release_continues_after_a_change_beside_its_own(world) -> None:
    world.submit(files("C"))
    world.run(4)
    update(world, "web", "FIX=1")
    world.finish()
    assert has_served(world.releases[-1]) and variables(world, "web") == ["VERSION=C", "FIX=1"]


@pytest.mark.parametrize("if_failed", [False, True])
def test_an_overtaken_release_names_the_user_and_its_rollback_changes_nothing(world, if_failed) -> None:
    world.submit(files("C"))
    world.run(4)
    update(world, "web", "VERSION=fix")
    world.run(1)
    assert world.releases[-1].state == stacks.RELEASE_STATE_SUPERSEDED
    assert world.releases[-1].error == "bob changed variable VERSION of service shop_web"
    world.ask(roll_back, if_failed=if_failed)
    assert world.production() == {"C", "fix"}


@pytest.mark.parametrize(("worker", "version"), [("good", "D"), ("bad", "B")])
def test_a_release_that_waits_for_a_migration_keeps_a_later_hotfix_and_so_does_its_rollback(
    world, worker, version
) -> None:
    stack = behind_migration(world)
    stack.services[2].task.container.image = worker
    world.submit(stack)
    world.run(2)
    assert world.releases[-1].awaited
    update(world, "web", "FIX=1")
    for count in range(KEPT_EDITS + 2):
        update(world, "web", replicas=3 + count % 2)
    world.finish()
    assert variables(world, "web") == [f"VERSION={version}", "FIX=1"] and len(world.task_ids("web")) == 4


def test_a_release_that_waits_is_overtaken_by_another_value(world) -> None:
    world.submit(behind_migration(world))
    world.run(2)
    update(world, "web", "VERSION=fix")
    world.run(2)
    assert world.releases[-1].error == "bob changed variable VERSION of service shop_web"
    world.run(90)
    assert world.production() == {"C", "fix"}


@pytest.mark.parametrize("needs_approval", [False, True])
def test_a_count_that_the_files_do_not_state_survives_a_rehearsal(world, needs_approval) -> None:
    world.submit(files("C"), rehearse=RehearsalSpec(), uncounted=["shop_web"])
    world.run(3)
    world.scale(world.service("web").id, 6)
    if needs_approval:
        update(world, "worker", "FIX=1")
        world.until_quiet()
        world.ask(approve, 2)
    world.until_quiet()
    assert world.production() == {"C"} and len(world.task_ids("web")) == 6


def test_if_failed_undoes_a_failed_release_and_never_a_good_one(world) -> None:
    world.ask(roll_back, if_failed=True)
    assert len(world.releases) == 2
    world.submit(failing_late(world, types.FAILURE_ACTION_PAUSE))
    world.finish()
    world.user = "bob"
    for _ in range(3):
        world.ask(roll_back, if_failed=True)
        assert world.production() == {"B"} and world.releases[-1].restores == 2


@pytest.mark.parametrize("second", ["service", "stack"])
def test_a_rollback_joins_that_of_a_service(world, second) -> None:
    ask(world, "web", "ann", rollback=True)
    world.run(0.5)
    if second == "stack":
        world.ask(roll_back)
    else:
        ask(world, "web", "bob", rollback=True)
    world.run(30)
    assert version_of(world.service("web").spec) == "A"


def test_the_rollback_after_a_failed_command_keeps_a_change_beside_it(world) -> None:
    version = update(world, "worker", "MINE=1", user="ann")
    update(world, "worker", "FIX=1")
    world._api(record_failed_command(world.service("worker"), version, "ann", world.now))  # her wait has timed out
    world.run(30)
    ask(world, "worker", "ann", rollback=True)
    world.run(30)
    assert variables(world, "worker") == ["VERSION=B", "FIX=1"] and len(world.task_ids("worker")) == 1


def update_image(world, key: str, image: str, user: str, *constraints: str) -> int:
    service = copy_of(world.service(key))
    service.spec.task.container.image, service.spec.task.placement.constraints[:] = image, constraints
    ask(world, key, user, spec=service.spec, version=service.meta.version)
    return world.service(key).meta.version


def give_up(world, key: str, version: int, user: str) -> None:
    """The second half of `update --wait-timeout … || rollback`."""
    world._api(record_failed_command(world.service(key), version, user, world.now))
    ask(world, key, user, rollback=True)


def test_the_rollback_after_a_failed_command_keeps_an_earlier_unfinished_change(world) -> None:
    update(world, "worker", "FIX=1")
    version = update_image(world, "worker", "good", "ann", NOWHERE)
    world.run(20)
    give_up(world, "worker", version, "ann")
    world.run(1)
    assert world.service("worker").update_status.state == types.UPDATE_STATE_UPDATING, "it can still fail"
    world.run(60)
    assert variables(world, "worker") == ["VERSION=B", "FIX=1"]
    assert world.service("worker").update_status.state == types.UPDATE_STATE_COMPLETED


def test_a_failed_command_is_undone_although_the_rollback_of_a_release_has_kept_it(world) -> None:
    world.submit(failing_late(world))
    world.run(5)
    version = update_image(world, "worker", "good", "bob", NOWHERE)
    world.run(70)
    assert world.releases[-1].restores
    give_up(world, "worker", version, "bob")
    world.run(60)
    assert not world.service("worker").spec.task.placement.constraints and has_served(world.releases[-1])


@pytest.mark.parametrize("action", [types.FAILURE_ACTION_ROLLBACK, types.FAILURE_ACTION_PAUSE])
@pytest.mark.parametrize("image", ["better", "later"])
def test_a_colleagues_unfinished_update_continues_without_the_settings_of_a_failed_release(
    world, image, action
) -> None:
    world.crashing_images["later"] = 20.0
    world.request(world.service("worker").id, lambda spec: setattr(spec.update, "failure_action", action))
    stack = failing_late(world)
    stack.services[2].task.container.env.append("BAD=1")
    world.submit(stack)
    world.run(38)
    assert world.service("worker").update_status.state == types.UPDATE_STATE_COMPLETED
    update_image(world, "worker", image, "bob")
    world.finish()
    world.run(120)
    is_paused = (image, action) == ("later", types.FAILURE_ACTION_PAUSE)
    assert variables(world, "worker") == ["VERSION=B"]
    assert world.service("worker").spec.task.container.image == (image if image == "better" or is_paused else "good")
    assert world.releases[-1].restores == 3 and has_served(world.releases[-1]) != is_paused
    if is_paused:
        ask(world, "worker", "bob", rollback=True, skips_rolled_back=True)
        world.run(30)
        assert (world.service("worker").spec.task.container.image, variables(world, "worker")) == (
            "good",
            ["VERSION=B"],
        )


def test_workers_are_watched_when_their_new_tasks_all_find_a_node_at_once(world) -> None:
    world.crashing_images["late"] = 7.0
    world.scale(world.service("worker").id, 3)
    world.run(10)
    good = set(world.task_ids("worker"))
    update_image(world, "worker", "late", "bob", NOWHERE)
    world.run(20)
    update_image(world, "worker", "late", "bob")
    world.run(60)
    assert len(good & set(world.task_ids("worker"))) == 2


def test_an_automatic_rollback_brings_back_no_update_that_a_user_has_undone(world) -> None:
    world.submit(files("B", web="better"))
    world.finish()
    update_image(world, "worker", "trial", "bob")
    world.run(60)
    ask(world, "worker", "bob", rollback=True)
    world.run(30)
    world.submit(failing_late(world))
    world.finish()
    assert world.releases[-1].restores and world.service("worker").spec.task.container.image == "good"


def test_an_automatic_rollback_keeps_what_served_after_a_superseded_release(world) -> None:
    world.submit(files("C"))
    world.run(4)
    update(world, "web", "VERSION=fix")
    world.run(90)
    update(world, "web", "FIX=1")
    world.run(60)
    update(world, "worker", "UNFINISHED=1")
    world.submit(failing_late(world))
    world.finish()
    assert world.releases[-1].restores and variables(world, "web") == ["VERSION=fix", "FIX=1"]


def test_the_rollback_of_a_script_spares_a_release_that_began_as_its_own_failed(world) -> None:
    world.submit(failing_late(world))
    world.finish()
    world.run(1)
    world.user = "bob"
    world.submit(files("C"))
    world.user = "ann"
    world.ask(roll_back)
    assert world.production() == {"C"}


@pytest.mark.parametrize("database", ["db:2", "db:2-reached"])
def test_a_partial_rollback_is_completed_before_the_stack_goes_further_back(database) -> None:
    world = DataWorld(1)
    for version in "AB":
        world.release_of(forum(version))
    world.release_of(forum("C", db=database, worker="bad"))
    assert list(world.releases[-1].kept) == ["shop_db"]
    world.may_downgrade, world.formats["shop_data"] = True, 1
    world.roll_back_stack()
    world.finish()
    assert world.releases[-1].restores == 2 and not world.releases[-1].kept
    assert world.running("shop_db") == [("db:1", "")] and world.running("shop_web") == [("good", "B")]


def test_a_failed_rotation_has_its_own_advice_and_ends_with_a_rollback_of_the_stack(world) -> None:
    stack = files("B")
    stack.services[1].update.monitor.seconds = 60
    stack.services[1].update.failure_action = types.FAILURE_ACTION_ROLLBACK
    for owner in ("ann", "bob"):  # the rollback then leaves the tasks of web as they are
        stack.services[3].labels["owner"] = owner
        world.submit(stack)
        world.finish()
    rotate(world, "web")
    world.run(10)
    tasks = world.snapshot.tasks.of_service(world.service("web").id)
    failing = next(task for task in tasks if task.revision_id == world.service("web").revision_id and task.node_id)
    world.container_ends(world.agents[failing.node_id], failing.id)
    world.run(200)
    (found,) = service_findings(world.snapshot, world.now)
    assert "swarmctl secret update shop_key FILE" in found.advice and "stack's files" not in found.advice
    world.ask(roll_back)
    world.finish()
    assert not list(service_findings(world.snapshot, world.now))
