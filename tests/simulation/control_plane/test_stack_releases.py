"""After any release, the whole stack runs one release that served."""

from contextlib import suppress

import pytest
from swarm.basics.errors import FailedPrecondition
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1.types_pb2 import FAILURE_ACTION_PAUSE, MOUNT_TYPE_VOLUME, UPDATE_ORDER_START_FIRST

from orchestrator.core.store import Remove, kinds
from orchestrator.features.delivery.releases import draft, history
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.stacks.states import has_served, is_finished
from tests.support.simulations.control_plane.stacks import FAULTS, StackWorld, shop, version_of


@pytest.fixture
def world() -> StackWorld:
    made = StackWorld(1)
    made.release("A")
    return made


@pytest.mark.parametrize("fault", FAULTS, ids=str)
def test_a_failed_release_rolls_back_as_a_whole(world: StackWorld, fault: dict[str, str]) -> None:
    web = world.task_ids("web")
    world.request_release(shop("B", **fault))
    _, failed, back = world.releases
    assert (failed.state, failed.failed_service) == (stacks.RELEASE_STATE_ROLLED_BACK, f"shop_{next(iter(fault))}")
    assert (back.restores, back.error, list(back.changes)) == (1, "", []) and has_served(back)
    if fault.keys() & {"web", "migrate"}:
        assert world.task_ids("web") == web

    for name in ("web", "worker", "migrate"):  # as `deploy || rollback` does
        world.roll_back(world.service(name).id)
    world.roll_back_stack()
    world.release("A")
    world.run(70)
    assert world.versions() == {"A"} and len(world.releases) == len(world.snapshot.services) == 3
    assert world.completions.total() == (1 if "migrate" in fault else 2)


def test_rollbacks_go_further_back_and_run_no_migration(world: StackWorld) -> None:
    world.release("B", extra="good")
    world.release("C")
    world.scale(world.service("worker").id, 2)
    for version, services in (("B", 4), ("A", 3)):
        world.roll_back_stack()
        world.finish()
        assert (world.versions(), len(world.snapshot.services)) == ({version}, services)
    with pytest.raises(FailedPrecondition, match="no earlier successful release"):
        world.roll_back_stack()
    world.roll_back_stack(3)
    world.finish()
    assert world.versions() == {"C"} and world.completions.total() == 3


def test_a_rollback_that_a_command_has_superseded_can_be_repeated(world: StackWorld) -> None:
    world.release("B")
    world.roll_back_stack()
    world.run(1)
    world.update_service(world.service("web").id, lambda spec: spec.task.container.env.extend(["FIX=1", "VERSION=C"]))
    world.finish()
    assert world.releases[-1].state == stacks.RELEASE_STATE_SUPERSEDED
    world.roll_back_stack()
    world.finish()
    assert world.versions() == {"A"} and "FIX=1" not in world.service("web").spec.task.container.env


@pytest.mark.parametrize("safe_updates", [True, False])
def test_the_same_files_run_a_failed_migration_again(safe_updates: bool) -> None:
    world = StackWorld(1, safe_updates=safe_updates)
    world.release("A")
    for expected in "AB":
        stack = shop("B", migrate="bad")
        stack.services[0].task.restart.max_attempts = 1
        world.deploy(stack)
        world.finish()
        (task,) = world.serving(world.service("worker").id)
        assert version_of(world.snapshot.revisions[task.revision_id].spec) == expected
        world.bad_images.clear()


def test_a_rollback_lets_a_running_migration_finish(world: StackWorld) -> None:
    world.job_seconds = (30, 30)
    stack = shop("B", worker="crashing")
    del stack.services[2].depends_on[:]
    world.deploy(stack)
    world.finish()
    assert world.versions() == {"A"} and world.completions.total() == 2


def test_service_rollback_skips_revisions_that_did_not_serve() -> None:
    world = StackWorld(1, safe_updates=False)
    world.release("A")
    world.release("B", migrate="bad")
    world.release("C", web="crashing")
    world.release("D", web="crashing")
    assert [each.state for each in world.releases[1:]] == [stacks.RELEASE_STATE_FAILED] * 3
    world.roll_back(world.service("web").id)
    world.run(30)
    assert version_of(world.service("web").spec) == "A" and len(world.task_ids("web")) == 2
    with pytest.raises(FailedPrecondition, match="no previous revision that ran successfully"):
        world.roll_back(world.service("web").id)
    with pytest.raises(FailedPrecondition, match="has not succeeded"):
        world.roll_back_stack(2)
    world.roll_back_stack()
    world.finish()
    assert world.versions() == {"A"}


def test_a_stack_is_adopted_without_a_new_task(world: StackWorld) -> None:
    tasks = set(world.snapshot.tasks.ids())
    world.commit("api", history.forget_stack(world.snapshot, "shop"))
    world.release("A")
    assert [each.source for each in world.releases] == [stacks.RELEASE_SOURCE_ADOPTED]
    assert set(world.snapshot.tasks.ids()) == tasks
    world.release("B", worker="crashing")
    assert world.versions() == {"A"}


def test_a_failed_release_keeps_what_other_commands_changed_before(world: StackWorld) -> None:
    world.update_service(world.service("web").id, lambda spec: spec.task.container.env.append("FIX=1"))
    world.scale(world.service("worker").id, 3)
    world.run(30)
    before = {each.id: each.spec for each in world.snapshot.services}
    world.release("B", migrate="bad")
    assert {each.id: each.spec for each in world.snapshot.services} == before


def test_a_release_never_restores_a_service_that_a_user_removes(world: StackWorld) -> None:
    world.deploy(shop("B", web="crashing"))
    world.run(1)
    for service_id in list(world.snapshot.services.ids()):
        world.remove_service(service_id)
    world.run(30)
    assert world.releases[-1].state == stacks.RELEASE_STATE_SUPERSEDED and not world.snapshot.services
    rest = [(kind, obj) for kind in (kinds.NETWORK, kinds.SECRET, kinds.CONFIG) for obj in world.snapshot.table(kind)]
    world.commit("api", [Remove(kind, obj.id) for kind, obj in rest if obj.spec.labels])
    world.run(1)
    assert not any(map(world.snapshot.table, (kinds.STACK, kinds.RELEASE, kinds.RELEASE_FILE)))


def test_a_failed_release_does_not_bring_back_a_stack_whose_services_were_removed(world: StackWorld) -> None:
    for service_id in list(world.snapshot.services.ids()):
        world.remove_service(service_id)
    world.release("B", worker="bad")
    assert world.versions() == {"B"}


def test_an_earlier_rollback_does_not_fail_the_next_release(world: StackWorld) -> None:
    world.release("B", web="crashing")
    stack = shop("A", worker="other")
    stack.services[1].mode.replicated.replicas = 9
    stack.services[2].depends_on.add(service="shop_web")
    world.deploy(stack)
    world.finish()
    assert len(world.task_ids("web")) == 9


def test_a_service_that_starts_first_does_so_in_a_rollback_of_its_stack() -> None:
    world = StackWorld(1, safe_updates=False)
    for stack in map(shop, "AB"):
        stack.services[2].update.order = UPDATE_ORDER_START_FIRST
        world.deploy(stack)
        world.finish()
    world.roll_back_stack()
    for _ in range(3000):
        world.run(0.01)
        assert world.task_ids("worker")
    assert world.versions() == {"A"}


def test_a_first_release_that_fails_stays_for_inspection() -> None:
    world = StackWorld(1)
    world.release("A", worker="bad")
    assert [each.state for each in world.releases] == [stacks.RELEASE_STATE_FAILED] and world.task_ids("web")
    world.release("B")
    assert world.versions() == {"B"}


def test_services_exchange_ports_on_a_renamed_network_and_back() -> None:
    world = StackWorld(1)
    for version, ports, worker in (("A", (81, 82), "good"), ("B", (82, 81), "bad")):
        stack = shop(version, worker=worker)
        del stack.services[0]
        stack.networks[0].name, stack.networks[0].subnet = version, "10.99.0.0/24"
        for spec, port in zip(stack.services, ports, strict=True):
            del spec.depends_on[:]
            spec.task.networks[0].network = version
            spec.ports.add(published_port=port, target_port=80)
        world.deploy(stack)
        world.finish()
    assert "Removing network A" in world.releases[1].steps and has_served(world.releases[2])
    assert world.versions() == {"A"} and world.service("web").published_ports[0].published_port == 81


@pytest.mark.slow
def test_failures_do_not_push_out_the_releases_that_served(world: StackWorld) -> None:
    world.release("B")
    for number in range(12):
        world.release(f"C{number}", worker="bad")
    files = world.snapshot.with_changes(
        history.remove_unused_files_and_stack_records(world.snapshot, world.now + history.STAGED_FILE_LIFETIME).changes
    )
    assert len(world.releases) == history.KEPT_RELEASES + 2 and len(files.table(kinds.RELEASE_FILE)) == 7
    world.roll_back_stack(1)
    world.finish()
    assert world.versions() == {"A"}


@pytest.mark.essential
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_lost_leaders_and_nodes_and_concurrent_releases(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    if seed % 2:  # as if the files were large, so that a release takes many transactions
        for module in (draft, history):
            monkeypatch.setattr(module, "TRANSACTION_BYTES", 600)
    world = StackWorld(seed)
    rng, good = world.rng, {"A"}
    world.release("A")
    world.loss_rate = 0.15
    for round_ in range(5):
        for client in range(rng.choice((1, 1, 2, 3))):
            version, fault = f"{round_}.{client}", rng.choice([{}, {}, {"extra": "good"}, *FAULTS])
            good |= set() if fault in FAULTS else {version}
            if rng.random() < 0.2:
                with suppress(FailedPrecondition):
                    world.roll_back_stack()
            else:
                world.deploy(shop(version, **fault))
            world.after(rng.uniform(0, 10), world.new_leader)
            world.run(rng.choice((0, 0.3, 3, 8)))
            assert all(map(is_finished, world.releases[:-1]))
        lost = rng.choice(sorted(world.agents))
        rng.choice((world.cut, world.crash))(lost)
        world.finish()
        world.heal(lost)
        world.run(20)
        last = world.releases[-1]
        assert has_served(last), last
        assert world.versions() == {version_of(last.contents.services[0])} <= good
        assert {each.spec.name for each in world.snapshot.services} == {spec.name for spec in last.contents.services}
        assert (len(world.task_ids("web")), len(world.task_ids("worker"))) == (2, 1)
        runs = [run.revision_id for run in world.service("migrate").runs if not run.skipped]
        assert len(set(runs)) == len(runs), "a migration ran again"


def test_a_paused_service_can_be_scaled_and_a_later_failure_keeps_that() -> None:
    world = StackWorld(1)
    for replicas, web, worker in ((2, "good", "good"), (2, "bad", "good"), (1, "bad", "next"), (1, "bad", "bad")):
        stack = shop("A", web=web, worker=worker)
        stack.services[1].update.failure_action = FAILURE_ACTION_PAUSE
        stack.services[1].mode.replicated.replicas = replicas
        world.deploy(stack)
        world.finish()
    assert (world.releases[2].state, world.releases[2].error) == (stacks.RELEASE_STATE_PAUSED, "")
    assert [world.service(name).spec.task.container.image for name in ("web", "worker")] == ["good", "next"]
    assert len(world.task_ids("web")) == 1


def test_a_release_serves_if_restarts_have_completed_its_paused_update() -> None:
    world = StackWorld(1, safe_updates=False)
    world.release("A")
    world.release("B", worker="crashing")
    world.crashing_images.clear()
    world.run(60)
    world.release("B", worker="crashing")
    assert [has_served(each) for each in world.releases] == [True, False, True]


@pytest.mark.parametrize("name", ["migrate", "worker"])
def test_a_failed_release_is_one_problem_with_its_cause(world: StackWorld, name: str) -> None:
    world.release("B", **{name: "bad"})
    (found,) = service_findings(world.snapshot, world.now)
    assert found.name == f"shop_{name}" and "no such image" in found.problem


def test_a_job_keeps_the_same_volume_as_its_service_in_a_rollback() -> None:
    world = StackWorld(1)
    for version, volume in (("A", "uploads"), ("B", "media")):
        stack = shop(version)
        for spec in stack.services[:2]:
            spec.task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source=volume, target="/data")
        world.deploy(stack)
        world.finish()
    world.roll_back_stack()
    world.finish()
    assert {mount.source for each in world.snapshot.services for mount in each.spec.task.container.mounts} == {"media"}
    (warning,) = (text for text in world.releases[-1].warnings if "/data" in text)
    assert "the earlier data is in uploads; to return to it" in warning and world.completions.total() == 2


def test_the_errors_of_a_failed_release_do_not_excuse_the_next_one() -> None:
    world = StackWorld(1)
    world.requests = 2
    for version, image in (("A", "good"), ("B", "broken"), ("C", "broken")):
        stack = shop(version, web=image)
        stack.services[1].mode.replicated.replicas = 1
        stack.services[1].task.container.mounts.add(type=MOUNT_TYPE_VOLUME, source="uploads", target="/data")
        world.deploy(stack)
        world.finish()
    assert world.versions() == {"A"} and "(0 %) from the old one" in world.releases[-2].error


def test_only_users_switch_maintenance() -> None:
    world = StackWorld(1)
    world.release("A")
    world.update_service(world.service("web").id, lambda spec: setattr(spec, "maintenance", True))
    world.release("B")
    world.roll_back_stack()
    world.finish()
    assert world.service("web").spec.maintenance and world.versions() == {"A"}
    world.update_service(world.service("web").id, lambda spec: spec.ClearField("maintenance"))
    world.roll_back_stack(2)
    world.finish()
    assert not world.service("web").spec.maintenance and world.versions() == {"B"}


@pytest.mark.slow
def test_a_rollback_says_which_path_it_closes(world: StackWorld) -> None:
    stack = shop("B", admin="good")
    stack.services[-1].routes.add(domain="shop.test", path="/admin", port=80, allow=["192.0.2.1/32"])
    world.deploy(stack)
    world.finish()
    world.roll_back_stack()
    world.finish()
    assert sum("--domain-rm shop.test/admin shop_web" in each for each in world.releases[-1].warnings) == 1
