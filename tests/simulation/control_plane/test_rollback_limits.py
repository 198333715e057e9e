"""What a rollback restores and what it leaves alone, if failures, pipelines and data meet. `DataWorld` checks the data."""

import pytest
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import kinds
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served
from orchestrator.wording.releases import changes_of
from tests.support.simulations.control_plane.databases import DataWorld, forum, only, service
from tests.support.simulations.control_plane.stacks import OWN


@pytest.fixture
def world() -> DataWorld:
    made = DataWorld(1)
    made.release_of(forum("A"))
    return made


def volume(world, key) -> list[str]:
    return [m.source for m in world.service(key).spec.task.container.mounts]


@pytest.mark.slow
def test_a_rollback_returns_a_volume_that_its_own_old_task_still_has(world) -> None:
    stack = forum("B", migrate="bad")
    stack.services[2].task.container.mounts[0].source = "shop_typo"
    before = world.task_ids("web")
    world.release_of(stack)
    assert world.task_ids("web") == before, "web B was started although its migration failed"


def test_corrected_files_return_a_volume_that_its_own_old_task_still_has(world) -> None:
    stack = forum("A", web="bad")
    stack.services[2].task.container.mounts[0].source = "shop_typo"
    stack.services[2].update.failure_action = types.FAILURE_ACTION_PAUSE
    stack.services[2].update.order = types.UPDATE_ORDER_START_FIRST
    world.release_of(stack)
    assert has_served(world.release_of(forum("A")))


@pytest.mark.slow
def test_a_rollback_regains_a_volume_shared_on_purpose_with_an_untouched_service(world) -> None:
    stack = forum("A")
    stack.services.append(service("shop", "thumbs", "good", volume="uploads"))
    for spec in (stack.services[2], stack.services[-1]):
        spec.task.container.env.append("SHARED=1")
    assert has_served(world.release_of(stack))
    world.crashing_images["late"] = 4.9
    world.release_of(only(service("shop", "thumbs", "good", "B"), service("shop", "worker", "late", "B")), prune=False)
    assert has_served(world.releases[-1]) and volume(world, "thumbs") == ["shop_uploads"]


@pytest.mark.slow
def test_a_crashing_release_keeps_its_volume(world) -> None:
    for version, worker in (("B", "slow"), ("C", "bad")):
        stack = forum(version, db="db:2", worker=worker)
        stack.services[0].task.container.mounts[0].source = "shop_data2"
        world.release_of(stack)
        world.run(45)
    assert volume(world, "db") == ["shop_data2"]


@pytest.mark.slow
def test_a_crashing_release_keeps_the_database_that_it_added(world) -> None:
    for version, worker in (("B", "slow"), ("C", "bad")):
        stack = forum(version, worker=worker)
        stack.services.append(service("shop", "db2", "db:1", volume="other"))
        world.release_of(stack)
        world.run(45)
    assert world.running("shop_db2")


@pytest.mark.slow
def test_a_requested_downgrade_across_a_rename_is_taken_back(world) -> None:
    world.release_of(forum("B", db="db:2", key="postgres"))
    world.may_downgrade = True
    world.roll_back_stack()
    world.finish()
    world.run(60)
    assert [*world.running("shop_db"), *world.running("shop_postgres")] == [("db:2", "")]


@pytest.mark.slow
def test_a_recovery_downgrades_no_database(world) -> None:
    world.release_of(forum("B", db="db:2"))
    world.formats["shop_data"] = 1  # restored from a backup
    assert has_served(world.release_of(forum("C")))
    world.crashing_images["db:2"] = 1.0
    world.roll_back_stack()
    world.finish()
    world.run(30)
    assert world.service("db").spec.task.container.image == "db:2"


@pytest.mark.slow
def test_a_rollback_of_a_secret_lets_the_migration_finish() -> None:
    world = DataWorld(1)
    for data in (b"old", b"new"):
        stack = forum("A")
        stack.secrets.append(types.FileSpec(name="shop_key", labels=OWN, data=data))
        stack.services[1].task.container.secrets.add(name="shop_key")
        world.release_of(stack)
    world.job_seconds = (100, 100)
    world.update_service(world.service("migrate").id, lambda spec: setattr(spec.task, "force_update", 1))
    world.run(5)
    world.roll_back_stack(1)
    world.finish()
    assert world.completions.total() == 2


def test_a_job_that_a_rollback_has_skipped_holds_up_no_new_password() -> None:
    world = DataWorld(1)

    def files(version: str, password: bytes) -> Stack:
        stack = forum(version)
        stack.secrets.append(types.FileSpec(name="shop_key", labels=OWN, data=password))
        for spec in stack.services[1:3]:
            spec.task.container.secrets.add(name="shop_key")
        return stack

    world.release_of(files("A", b"old"))
    world.release_of(files("B", b"new"))
    world.roll_back_stack()
    world.finish()
    assert "brings back the earlier content of shop_key" in "".join(world.releases[-1].warnings)
    assert has_served(world.release_of(files("A", b"newer"))) and world.completions.total() == 2


def test_the_history_names_what_a_rollback_has_kept(world) -> None:
    for version in "BC":
        world.release_of(forum(version, db="db:2", worker="bad"))
    assert [changes_of(each) for each in world.releases[2::2]] == ["back to 1, except db", "back to 3"]


def with_config(version, data, image="good"):
    spec = service("shop", "api", image, version)
    spec.task.container.configs.add(name="shop_site")
    return Stack("shop", services=[spec], configs=[types.FileSpec(name="shop_site", labels=OWN, data=data)])


def config_of(world):
    return [world.snapshot.get(*key).spec.data for key in kinds.keys_used_by_task(world.service("api").spec.task)]


def test_the_config_of_a_failed_release_does_not_count_as_served(world) -> None:
    world.release_of(with_config("A", b"good"), prune=False)
    world.crashing_images["late"] = 20
    bad = with_config("B", b"bad", "late")
    bad.services[0].update.monitor.seconds = 30
    world.deploy(bad, prune=False)
    world.run(1)
    world.release_of(only(service("shop", "cron", "good")), prune=False)
    assert config_of(world) == [b"good"]
    world.release_of(only(service("shop", "cron", "good", "B")), prune=False)
    world.roll_back_stack()
    world.finish()
    assert config_of(world) == [b"good"]


@pytest.mark.slow
def test_a_database_is_still_known_after_a_crash_loop(world) -> None:
    world.release_of(forum("A", db="db:2-reached"))
    world.run(400)
    world.release_of(forum("B", db="db:2-reached", worker="bad"))
    world.run(60)
    assert world.service("db").spec.task.container.image == "db:2-reached"


@pytest.mark.slow
@pytest.mark.parametrize("key", ["cron", "worker"])
def test_a_release_behind_one_that_waits_serves_or_says_why_not(world, key) -> None:
    world.job_seconds = (500, 500)
    world.deploy(forum("B"))
    world.run(5)
    world.deploy(forum("C"))
    world.run(1)
    third = world.deploy(only(service("shop", key, "good")), prune=False)
    world.run(100)
    third = world.snapshot.releases[third.id]
    assert has_served(third) if key == "cron" else list(third.awaited) == ["shop_migrate"]


def test_a_rollback_does_not_recreate_a_service_that_a_user_removed(world) -> None:
    world.deploy(only(service("shop", "cron", "crashing")), prune=False)
    world.run(0.3)
    world.remove_service(world.service("worker").id)
    world.finish()
    world.run(20)
    assert world.service("worker") is None


def test_a_rollback_keeps_an_unmounted_config_of_another_release(world) -> None:
    stack = with_config("A", b"x")
    stack.configs.append(types.FileSpec(name="shop_spare", labels=OWN, data=b"y"))
    stack.services[0].update.monitor.seconds = 60
    world.deploy(stack, prune=False)
    world.run(1)
    world.release_of(only(service("shop", "worker", "bad")), prune=False)
    assert world.snapshot.table(kinds.CONFIG).by_name("shop_spare")


@pytest.mark.slow
def test_a_scripts_rollback_after_a_database_crash_downgrades_nothing(world) -> None:
    world.crashing_images["db:2"] = 1.0
    world.request_release(forum("B", db="db:2"))
    world.run(5)
    world.roll_back_stack()  # `deploy || stack rollback`
    world.finish()
    world.run(30)
    assert world.service("db").spec.task.container.image == "db:2"


@pytest.mark.parametrize("is_requested", [False, True])
def test_a_kept_database_keeps_the_config_of_its_version(is_requested) -> None:
    world = DataWorld(1)

    def files(version, db, data, **images):
        stack = forum(version, db=db, **images)
        stack.configs.append(types.FileSpec(name="shop_conf", labels=OWN, data=data))
        stack.services[0].task.container.configs.add(name="shop_conf")
        return stack

    world.release_of(files("A", "db:1", b"one"))
    world.release_of(files("B", "db:2", b"two", worker="bad"))
    if is_requested:
        world.release_of(files("C", "db:2", b"two"))
        world.roll_back_stack()
        world.finish()
    spec = world.service("db").spec
    assert [world.snapshot.get(*key).spec.data for key in kinds.keys_used_by_task(spec.task)] == [b"two"]
