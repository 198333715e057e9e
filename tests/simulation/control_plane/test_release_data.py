"""A release never harms data, and a rollback never makes things worse. `DataWorld` checks the data at each step."""

import re
from itertools import count

import pytest
from swarm.basics.errors import AlreadyExists, FailedPrecondition
from swarm.basics.names import DATABASE_LABEL, SNAPSHOT_LABEL, superseded_volume
from swarm.v1 import stacks_pb2 as stacks
from swarm.v1 import types_pb2 as types
from swarm.v1.control_pb2 import OUTCOME_CONVERGED
from swarm.v1.teams_pb2 import Team, TeamSpec

from orchestrator.core.controllers.progress import measure_rollout
from orchestrator.core.queries.roles import is_database, role_of
from orchestrator.core.services.databases import may_current_revision_be_last_writer
from orchestrator.core.services.upgrades import DataSettings
from orchestrator.core.services.verdicts import success_by_revision
from orchestrator.core.store import Create, Update, copy_of
from orchestrator.features.delivery.releases import runner
from orchestrator.features.findings.stacks.releases import jobs_blocking_release_findings
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.stacks.model import Stack
from orchestrator.stacks.states import has_served, is_finished
from tests.support.simulations.control_plane.databases import DataWorld, forum, only, service
from tests.support.simulations.control_plane.stacks import version_of


@pytest.fixture
def world() -> DataWorld:
    made = DataWorld(1)
    made.release_of(forum("A"))
    return made


def findings(world: DataWorld) -> list:
    return [*service_findings(world.snapshot, world.now), *jobs_blocking_release_findings(world.snapshot, world.now)]


def follow_advice(world: DataWorld, kind: str) -> list[str]:
    """Runs the commands of a finding that change something, and returns them."""
    (found,) = (each for each in findings(world) if each.kind == kind)
    commands = re.findall(r"swarmctl (service (?:rollback|stop|update) \w+)", found.advice)
    for _, verb, name in map(str.split, commands):
        id_ = world.snapshot.services.by_name(name).id
        if verb == "rollback":
            world.roll_back(id_)
        elif verb == "stop":
            world.set_stopped(id_, True)
        else:
            world.update_service(id_, lambda _: None)
    world.finish()
    world.run(30)
    return commands


# ------------------------------------------------------------------------------------------------------------ volumes


def test_a_renamed_database_starts_after_the_old_one_has_stopped(world: DataWorld) -> None:
    with pytest.raises(AlreadyExists, match=r'shop_data while service "shop_db" still does; .* --prune stops it first'):
        world.deploy(forum("A", key="postgres"), prune=False)
    assert has_served(world.release_of(forum("A", key="postgres")))
    assert (world.running("shop_postgres"), world.running("shop_db")) == ([("db:1", "")], [])
    world.roll_back_stack()
    world.finish()
    assert (world.running("shop_postgres"), world.running("shop_db")) == ([], [("db:1", "")])


def test_a_volume_with_a_single_writer_can_be_renamed_too() -> None:
    world = DataWorld(1)
    for key in ("db", "postgres"):
        stack = forum("A", key=key)
        stack.services[0].task.container.mounts[0].volume.spec.labels["swarm.single-writer"] = "true"
        assert has_served(world.release_of(stack))


@pytest.mark.parametrize("image", ["good", "crashing"])
def test_a_volume_moves_to_a_service_on_which_its_old_writer_depends(world: DataWorld, image: str) -> None:
    stack = forum("B", web=image)
    del stack.services[2].task.container.mounts[:]
    stack.services[2].depends_on.add(service="shop_storage")
    stack.services.append(service("shop", "storage", "other", volume="uploads"))
    assert has_served(world.release_of(stack)) == (image == "good")
    assert world.running("shop_web") == [("good", "B" if image == "good" else "A")]
    assert bool(world.running("shop_storage")) == (image == "good")


def test_a_service_cannot_roll_back_to_a_volume_that_another_has_taken_over(world: DataWorld) -> None:
    world.update_service(world.service("web").id, lambda spec: spec.task.container.ClearField("mounts"))
    world.run(30)
    world.release_of(only(service("shop", "storage", "other", volume="uploads")), prune=False)
    with pytest.raises(FailedPrecondition, match='"shop_uploads" again, which service "shop_storage" now writes to'):
        world.roll_back(world.service("web").id)


def test_services_that_the_files_share_a_volume_between_stay_as_they_are(world: DataWorld) -> None:
    before, stack = world.task_ids("web"), forum("A")
    stack.services.append(service("shop", "thumbnails", "good", volume="uploads"))
    stack.services[-1].task.container.env.append("SHARED=1")
    assert has_served(world.release_of(stack, prune=False)) and world.task_ids("web") == before


# ---------------------------------------------------------------------------------------------------------- databases


@pytest.mark.parametrize("key", ["db", "postgres"])
@pytest.mark.parametrize("seed", range(4))
def test_a_database_keeps_the_version_that_has_opened_its_data(seed: int, key: str) -> None:
    world = DataWorld(seed)
    world.release_of(forum("A"))
    failed = world.release_of(forum("B", db="db:2", key=key, worker="bad"))
    back = world.releases[-1]
    assert (failed.undone_by, has_served(back), list(back.kept)) == (back.number, True, ["shop_db"])
    assert "shop_db keeps its new version (db:2)" in "".join(back.warnings)
    assert [world.running(f"shop_{each}") for each in ("db", "web", "worker")] == [
        [("db:2", "")],
        [("good", "A")],
        [("good", "A")],
    ]


@pytest.mark.parametrize("key", ["db", "postgres"])
@pytest.mark.parametrize("image", ["db:0", "db:2-broken", "db:2-brief"])
def test_a_database_goes_back_if_its_files_are_unchanged_or_restored(world: DataWorld, image: str, key: str) -> None:
    for tenths in range(0, 40, 3):
        world.after(tenths / 10, world.new_leader)
    world.release_of(forum("B", db=image, key=key))
    assert world.running("shop_db") == [("db:1", "")] and not world.releases[-1].kept


@pytest.mark.slow
@pytest.mark.parametrize("doubt", ["client", "no report", "no snapshot", "power cut"])
def test_a_database_pauses_on_its_new_version_without_evidence(world: DataWorld, doubt: str) -> None:
    world.reports_outcomes = doubt != "no report"
    stack = forum("B", db="db:2-reached" if doubt == "client" else "db:2-broken")
    if doubt == "no snapshot":
        stack.services[0].labels[SNAPSHOT_LABEL] = "false"
    submitted = world.deploy(stack)
    if doubt == "power cut":
        while world.formats["shop_data"] == 1:
            world.run(0.004)
        world.crash(node_id := world.tasks(world.service("db").id)[-1].node_id)
        world.heal(node_id)
    world.finish()
    world.run(120)
    warnings = "".join(world.snapshot.releases[submitted.id].warnings)
    assert ("without a snapshot" in warnings) == (doubt == "no snapshot")
    (found,) = (each for each in findings(world) if each.kind == "update-paused")
    assert "swarmctl stack deploy" in found.advice and "service rollback --to 1 shop_db" in found.advice
    assert has_served(world.release_of(forum("B", db="db:2")))
    assert not world.serving(world.service("db").id)[0].upgrade.takes_snapshot, "it would displace the good one"


def test_the_history_does_not_call_a_paused_version_served(world: DataWorld) -> None:
    world.release_of(forum("A", db="db:2-reached"))
    db = world.service("db")
    assert db.update_status.state == types.UPDATE_STATE_PAUSED
    served = success_by_revision(world.snapshot, db)
    assert {world.snapshot.revisions[id_].number: served[id_] for id_ in served} == {1: True, 2: False}


def fail_rollback() -> DataWorld:
    """An undeclared store has gone back to a version that cannot read its files. Its node has a snapshot."""
    world = DataWorld(1)
    world.port, world.may_downgrade = 8123, True
    spec = service("shop", "db", "db:1", volume="data")
    spec.update.failure_action = types.FAILURE_ACTION_ROLLBACK
    world.release_of(only(spec))
    world.update_service(world.service("db").id, lambda spec: setattr(spec.task.container, "image", "db:2-reached"))
    world.run(8)
    upgraded = next(task for task in world.tasks(world.service("db").id) if task.upgrade.takes_snapshot)
    node = copy_of(world.snapshot.nodes[upgraded.node_id])
    node.description.used_volumes.add(name=superseded_volume("shop_data", upgraded.upgrade.snapshot_at.seconds))
    world.commit("api", [Update(node)])
    assert world.service("db").update_status.state == types.UPDATE_STATE_ROLLBACK_PAUSED
    return world


def test_the_advice_after_a_failed_rollback_restores_the_snapshot() -> None:
    world = fail_rollback()
    (found,) = (each for each in findings(world) if each.kind == "update-paused")
    assert re.search(
        r"swarmctl service stop shop_db && swarmctl volume backup shop_data\.before-\S+ "
        r"\| swarmctl volume restore shop_data && swarmctl service start shop_db$",
        found.advice,
    )


def test_a_paused_rollback_completes_after_a_restore() -> None:
    world = fail_rollback()
    db = world.service("db")
    world.set_stopped(db.id, True)
    world.run(30)
    assert world.service("db").update_status == db.update_status
    world.formats["shop_data"] = 1
    world.set_stopped(db.id, False)
    world.run(60)
    assert world.running("shop_db") == [("db:1", "")]
    assert [each.problem for each in findings(world) if each.kind != "restarting"] == [
        "runs its previous version, because the update failed"
    ]
    assert world.service("db").update_status.state == types.UPDATE_STATE_ROLLBACK_COMPLETED
    assert (
        measure_rollout(world.snapshot, world.service("db"), db.update_status, world.now).outcome == OUTCOME_CONVERGED
    )


def test_a_member_of_a_quorum_does_not_return_to_its_snapshot(world: DataWorld) -> None:
    for stack in (forum("B", db="db:1"), forum("B", db="db:2-broken")):
        stack.services[0].labels["swarm.quorum"] = "db"
        world.deploy(stack)
        world.finish()
    world.run(120)
    assert world.formats["shop_data"] == 2
    (found,) = (each for each in findings(world) if each.kind == "update-paused")
    assert "restore" not in found.advice


def test_a_later_restart_of_an_old_replica_hides_no_conversion(world: DataWorld) -> None:
    (old,) = map(copy_of, world.serving(world.service("db").id))
    world.release_of(forum("A", db="db:2"))
    old.id, old.slot, old.meta.created_index = "other", 2, world.snapshot.index + 1
    del old.attachments[:]
    assert may_current_revision_be_last_writer(world.snapshot.with_changes([Create(old)]), world.service("db"))


def test_a_database_goes_back_if_only_its_settings_changed(world: DataWorld) -> None:
    stack = forum("B", worker="crashing")
    stack.services[0].task.container.env[0] = "VERSION=tuned"
    world.release_of(stack)
    assert world.running("shop_db") == [("db:1", "")]


def test_a_database_that_crashes_after_it_became_ready_goes_back_only_on_request(world: DataWorld) -> None:
    world.crashing_images["db:2"] = 1.0
    world.release_of(forum("A", db="db:2"))
    world.run(120)
    assert world.service("db").spec.task.container.image == "db:2"
    assert follow_advice(world, "update-paused") == []
    with pytest.raises(FailedPrecondition, match="has run the new image on its data"):
        world.roll_back(world.service("db").id)
    world.release_of(forum("A", db="db:0"))
    assert world.service("db").spec.task.container.image == "db:2"
    assert has_served(world.release_of(forum("A", db="db:3")))


def test_a_requested_downgrade_warns_and_is_taken_back_if_it_breaks_the_database(world: DataWorld) -> None:
    world.release_of(forum("B", db="db:2"))
    world.may_downgrade = True
    world.roll_back_stack()
    world.finish()
    asked, back = world.releases[-2:]
    assert "shop_db returns to an older image (db:1)" in asked.warnings[0] and has_served(back)
    assert (world.running("shop_db"), world.running("shop_web")) == ([("db:2", "")], [("good", "A")])


def test_which_services_are_databases(world: DataWorld) -> None:
    assert [each.spec.name for each in world.snapshot.services if is_database(world.snapshot, each)] == ["shop_db"]
    for name, label in (("web", "true"), ("db", "false")):
        labelled = copy_of(world.service(name))
        labelled.spec.labels[DATABASE_LABEL] = label
        assert is_database(world.snapshot, labelled) == (label == "true")


@pytest.mark.parametrize(
    ("sign", "port", "role"),
    [
        ("open", 5432, "a database: it uses port 5432"),
        ("exposed", 6379, "a database: it uses port 6379"),
        ("published", 3306, "a database: it uses port 3306"),
        ("domain", 5432, "a database: it uses port 5432"),
        ("domain", 8086, "an application: it has a domain"),
        ("open", 8123, "undeclared"),
        ("published", 80, "undeclared"),
        ("depends_on", 3000, "undeclared"),
    ],
)
def test_only_ports_and_domains_say_what_a_service_without_the_label_is(sign: str, port: int, role: str) -> None:
    world = DataWorld(1)
    world.release_of(only(service("shop", "store", "good", volume="data")))
    store = copy_of(world.service("store"))
    (task,) = map(copy_of, world.serving(store.id))
    (task.status.exposed_ports if sign == "exposed" else task.status.open_ports).extend([port] * (sign != "published"))
    if sign in ("published", "depends_on"):
        store.spec.ports.add(target_port=port)
    if sign == "domain":
        store.spec.routes.add(domain="shop.test")
    if sign == "depends_on":
        store.spec.depends_on.add(service="shop_other")
    assert str(role_of(world.snapshot.with_changes([Update(task)]), store)).startswith(role)


def test_a_first_release_names_the_roles_of_the_services_that_can_have_data() -> None:
    stack = forum("A")
    stack.services[0].ports.add(target_port=5432)
    stack.services.append(service("shop", "store", "good", volume="files"))
    assert {
        each.name: each.role.partition(":")[0] for each in DataWorld(1).release_of(stack).services if each.role
    } == {
        "shop_db": "a database",
        "shop_web": "an application",
        "shop_store": "undeclared",
    }


def test_the_tasks_of_databases_lose_last_and_those_of_teams_need_a_limit(
    world: DataWorld,
) -> None:
    def databases(limit: int = 0) -> list[str]:
        found = []
        for key in ("db", "web", "worker"):
            each = copy_of(world.service(key))
            each.spec.task.limits.memory_bytes = limit
            found += [key] * DataSettings(world.snapshot, each).add_settings_to(types.Task(slot=1)).is_database
        return found

    assert databases() == ["db"]
    world.commit("api", [Create(Team(id="t", spec=TeamSpec(name="shop")))])
    assert (databases(), databases(1 << 30)) == ([], ["db"])


def test_a_running_task_loses_last_as_soon_as_its_port_or_label_shows_a_database() -> None:
    world = DataWorld(1)
    world.release_of(
        only(service("shop", "db", "db:1", volume="data"), service("shop", "store", "good", volume="rows"))
    )
    (db,), (store,) = (world.tasks(world.service(key).id) for key in ("db", "store"))
    assert db.is_database and not store.is_database
    world.update_service(store.service_id, lambda spec: spec.labels.update({DATABASE_LABEL: "true"}))
    world.run(5)
    assert [(task.id, task.is_database) for task in world.tasks(store.service_id)] == [(store.id, True)]


def test_only_new_services_with_a_volume_keep_their_host_names(world: DataWorld) -> None:
    old = copy_of(world.service("web"))
    old.keeps_hostnames = False
    world.commit("api", [Update(old)])
    world.release_of(forum("B", db="db:2"))
    assert {task.hostname for task in world.tasks(world.service("db").id)} == {"db-slot1"}
    assert not any(world.serving(world.service(key).id)[0].hostname for key in ("web", "worker"))


@pytest.mark.parametrize("is_requested", [False, True])
def test_a_service_that_a_rollback_breaks_returns_to_what_worked(is_requested: bool) -> None:
    world = DataWorld(1)
    for version, password in (("A", "old"), ("B", "new")):
        world.password, world.crashing_images["late"] = password, 4.9
        stack = forum(version, worker="late" if version == "B" and not is_requested else "good")
        del stack.services[2].depends_on[:]
        stack.services[2].task.container.env.append(f"PASSWORD={password}")
        stack.services += [service("shop", "extra", "good")] * (version == "B")
        world.release_of(stack)
    if is_requested:
        world.roll_back_stack()
        world.finish()
    world.run(60)
    assert has_served(world.releases[-1]) and list(world.releases[-1].kept) == ["shop_web"]
    assert [world.running(f"shop_{each}") for each in ("web", "worker", "extra")] == [
        [("good", "B")],
        [("good", "A")],
        [],
    ]


# --------------------------------------------------------------------------------------------------------- migrations


def migrating(world: DataWorld, seconds: float) -> None:
    world.job_seconds = (seconds, seconds)
    world.deploy(forum("B"))
    world.run(5)
    world.job_seconds = (1, 1)


@pytest.mark.slow
@pytest.mark.parametrize("change", ["job", "database", "prune", "rollback"])
def test_a_running_migration_finishes_first(world: DataWorld, change: str) -> None:
    migrating(world, 100)
    if change == "rollback":
        world.roll_back_stack()
    elif change == "prune":
        world.deploy(only(forum("C").services[0]))
    else:
        world.deploy(forum("C") if change == "job" else forum("B", db="db:2"))
    world.run(60)
    assert "waits until the job shop_migrate has finished" in world.releases[-1].warnings[-1]
    assert "holds-release" in {each.kind for each in findings(world)}
    world.finish()
    assert has_served(world.releases[-1]) and world.completions.total() == (3 if change == "job" else 2)


def test_status_forgets_a_failed_migration_once_a_later_one_has_completed(world: DataWorld) -> None:
    world.release_of(forum("B", migrate="bad"))
    world.release_of(forum("C"))
    assert not findings(world)


def test_a_release_that_leaves_the_job_alone_does_not_wait_for_it(world: DataWorld) -> None:
    migrating(world, 500)
    submitted = world.deploy(only(service("shop", "cron", "good")), prune=False)
    world.run(20)
    assert has_served(world.snapshot.releases[submitted.id])


@pytest.mark.slow
def test_a_migration_ends_by_its_timeout_or_if_a_user_stops_it(world: DataWorld) -> None:
    world.may_interrupt = True
    migrating(world, 5000)
    world.deploy(forum("C"))
    world.run(30)
    assert follow_advice(world, "holds-release") == ["service stop shop_migrate"]
    assert world.running("shop_web") == [("good", "C")] and not findings(world)

    world.job_seconds, stack = (5000, 5000), forum("D")
    stack.services[1].job_timeout.seconds = 40
    world.deploy(stack)
    world.run(5)
    world.job_seconds = (1, 1)
    assert has_served(world.release_of(forum("E")))


# ----------------------------------------------------------------------------------------------------------- verdicts


@pytest.mark.slow
@pytest.mark.parametrize(("seconds", "serves"), [(40, True), (5000, False)])
def test_an_image_that_no_node_delivers_is_retried_within_the_start_timeout(
    world: DataWorld, seconds: float, serves: bool
) -> None:
    world.undelivered_until = world.now + seconds
    assert has_served(world.release_of(forum("B"))) == serves


def test_a_host_that_restarts_in_the_monitor_period_fails_no_release(world: DataWorld) -> None:
    submitted = world.deploy(only(service("shop", "worker", "good", "B")), prune=False)
    world.run(3)
    node_id = world.tasks(world.service("worker").id)[-1].node_id
    world.crash(node_id)
    world.heal(node_id)
    world.finish()
    assert has_served(world.snapshot.releases[submitted.id])


@pytest.mark.parametrize("retries", [True, False])
def test_a_failed_init_container_is_retried_in_one_slot(world: DataWorld, retries: bool) -> None:
    for version in "AB":
        spec = service("shop", "worker", "good", version)
        spec.mode.replicated.replicas, spec.retries_steps = 3, retries
        spec.task.pre_start.add(args=["migrate"])
        submitted = world.deploy(only(spec), prune=False)
        world.run(40 if version == "A" else 20)
        world.failing_steps_until = world.now + 30 * (version == "A")
    assert world.running("shop_worker").count(("good", "A")) >= 2
    world.finish()
    assert has_served(world.snapshot.releases[submitted.id]) == retries


def test_a_release_whose_tasks_keep_crashing_is_no_target_of_a_requested_rollback(world: DataWorld) -> None:
    assert has_served(world.release_of(forum("B", db="db:2", worker="slow")))
    world.run(140)
    assert world.releases[1].is_crashing and "shop_worker keeps crashing" in world.releases[1].error
    (found,) = findings(world)
    assert (found.kind, found.name) == ("crashing", "shop_worker") and "release 2 has not succeeded" in found.problem
    world.release_of(forum("C", db="db:2", worker="bad"))
    assert world.releases[-1].restores == 2, "an automatic one goes no further than to what ran before"
    assert (version_of(world.service("worker").spec), world.running("shop_db")) == ("B", [("db:2", "")])
    with pytest.raises(FailedPrecondition, match="has not succeeded"):
        world.roll_back_stack(2)


def test_the_advice_for_a_crashing_release_works(world: DataWorld) -> None:
    world.release_of(forum("B", db="db:2", worker="slow"))
    world.run(140)
    assert follow_advice(world, "crashing") == ["service rollback shop_worker"] and not findings(world)


@pytest.mark.slow
def test_a_release_serves_again_if_its_tasks_recover_and_late_crashes_do_not_count(world: DataWorld) -> None:
    world.requests = 0
    world.release_of(forum("B", worker="slow"))
    world.run(140)
    assert world.releases[1].is_crashing
    del world.crashing_images["slow"]
    world.run(200)
    assert has_served(world.releases[1]) and not world.releases[1].error
    world.run(600)
    world.crashing_images["slow"] = 20.0
    (task,) = world.serving(world.service("worker").id)
    world.container_ends(world.agents[task.node_id], task.id)
    world.run(100)
    assert has_served(world.releases[1])


def test_the_advice_after_a_rollback_and_a_pause_works(world: DataWorld) -> None:
    world.release_of(forum("B", worker="crashing"))
    assert follow_advice(world, "rolled-back") == ["service update shop_worker"] and not findings(world)
    stack = forum("A", worker="crashing")
    stack.services[3].update.failure_action = types.FAILURE_ACTION_PAUSE
    world.release_of(stack)
    assert follow_advice(world, "update-paused") == ["service rollback shop_worker"] and not findings(world)


def test_a_paused_rollback_advises_no_further_one(world: DataWorld) -> None:
    world.crashing_images["good"] = 1.0
    world.release_of(only(service("shop", "worker", "crashing")), prune=False)
    assert follow_advice(world, "update-paused") == []


def test_an_automatic_rollback_passes_the_same_checks_as_an_update() -> None:
    world, specs = DataWorld(1), []
    world.commit("api", [Create(types.Network(id="back", spec=types.NetworkSpec(name="back", subnet="10.9.0.0/24")))])
    for key, image, address in (("a", "good", 5), ("a", "late", 6), ("b", "good", 5)):
        specs.append(service("shop", key, image))
        specs[-1].task.networks.add(network="back", virtual_ip=f"10.9.0.{address}")
    world.crashing_images["late"] = 4.0
    world.release_of(only(specs[0]))
    world.deploy(only(specs[1]))
    world.run(1)
    world.create_service("other", specs[2])
    world.finish()
    assert 'not rolled back, because service "shop_a" cannot have the address' in world.releases[1].error


# ---------------------------------------------------------------------------------------------- releases side by side


@pytest.mark.parametrize("gap", [0, 1])
@pytest.mark.parametrize("images", [("good", "good"), ("good", "crashing"), ("crashing", "good")], ids=str)
def test_releases_of_different_services_do_not_touch_each_other(world: DataWorld, images: tuple, gap: float) -> None:
    submitted = []
    for key, image in zip(("cron", "worker"), images, strict=True):
        submitted.append(world.deploy(only(forum("A").services[0], service("shop", key, image, "B")), prune=False))
        world.run(gap)
    world.finish()
    assert [has_served(world.snapshot.releases[each.id]) for each in submitted] == [each == "good" for each in images]
    expected = [[("good", "B")] * (images[0] == "good"), [("good", "B" if images[1] == "good" else "A")]]
    assert [world.running("shop_cron"), world.running("shop_worker")] == expected
    if images[0] != "good":  # release 3 has served beside it, and must not bring it back
        world.roll_back_stack(3)
        world.finish()
        assert world.service("cron") is None


def test_a_release_is_superseded_only_in_the_services_that_the_next_one_names(world: DataWorld) -> None:
    first = world.deploy(only(service("shop", "cron", "crashing"), service("shop", "worker", "good", "B")), prune=False)
    world.run(0.2)
    assert has_served(world.release_of(only(service("shop", "worker", "good", "C")), prune=False))
    assert world.snapshot.releases[first.id].state == stacks.RELEASE_STATE_ROLLED_BACK
    assert (world.service("cron"), world.running("shop_worker")) == (None, [("good", "C")])


def test_pruning_spares_what_a_later_release_has_added(world: DataWorld) -> None:
    stack = forum("B")
    del stack.services[3]
    world.deploy(stack)
    world.run(1)
    world.release_of(only(service("shop", "cron", "good")), prune=False)
    assert world.service("worker") is None and world.running("shop_cron")


def break_stack(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    advance = runner.advance

    def failing(snapshot, release, now, *, ids):
        if release.stack == name and not is_finished(release):
            raise KeyError("a defect")
        return advance(snapshot, release, now, ids=ids)

    monkeypatch.setattr(runner, "advance", failing)


def test_an_error_ends_its_own_release_and_delays_no_other(world: DataWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    world.release_of(forum("A", "alpha"))
    break_stack(monkeypatch, "alpha")
    broken, other = world.deploy(forum("B", "alpha")), world.deploy(forum("B"))
    world.run(0.2)
    assert world.snapshot.releases[other.id].state == stacks.RELEASE_STATE_UPDATING
    world.run(15)
    ended = world.snapshot.releases[broken.id]
    assert ended.state == stacks.RELEASE_STATE_FAILED and "cannot continue the release: 'a defect'" in ended.error


# -------------------------------------------------------------------------------------------------------------- seeds

FAULTS = [{"worker": "crashing"}, {"worker": "bad"}, {"web": "crashing"}, {"migrate": "bad"}, {"db": "db:0"}]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_stacks_with_data_under_lost_managers_and_nodes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    world, names, versions = DataWorld(seed), ("blog", "shop"), count(2)
    rng, world.requests = world.rng, 2
    for name in names:
        world.release_of(forum("A", name))
    break_stack(monkeypatch, "alpha")
    world.loss_rate, world.job_seconds = 0.1, (0.5, 15.0)
    for round_ in range(4):
        world.deploy(forum(str(round_), "alpha"))
        good = []
        for attempt in range(rng.choice((1, 1, 2))):
            for name in names:
                fault = rng.choice([{}, {}, {}, {"worker": "slow"}, *FAULTS])
                settings = {"db": f"db:{next(versions)}", "key": rng.choice(("db", "db", "postgres")), **fault}
                submitted = world.deploy(forum(f"{round_}.{attempt}", name, **settings))
                good += [] if fault else [submitted.id]
                world.after(rng.uniform(0, 20), world.new_leader)
            world.run(rng.choice((0, 1, 4, 10)))
        world.undelivered_until = world.now + rng.choice((0, 0, 10))
        lost = rng.choice(sorted(world.agents))
        rng.choice((world.cut, world.crash))(lost)
        world.after(rng.uniform(1, 20), lambda lost=lost: world.heal(lost))
        world.run(20)
        world.finish()
        world.run(50)
        for release in filter(None, map(world.snapshot.releases.get, good)):
            assert release.state in (stacks.RELEASE_STATE_SERVED, stacks.RELEASE_STATE_SUPERSEDED), release
        for name in names:
            last = world.snapshot.releases.of_stack(name)[-1]
            assert has_served(last) or last.is_crashing, last
            databases = [*world.running(f"{name}_db"), *world.running(f"{name}_postgres")]
            assert databases == [(f"db:{world.formats[f'{name}_data']}", "")]
            assert [image for image, _ in world.running(f"{name}_web")] == ["good"]


def test_a_conversion_has_a_deadline(world: DataWorld) -> None:
    db = copy_of(world.service("db"))
    db.spec.task.container.image = "db:2"
    new = DataSettings(world.snapshot, db).add_settings_to(types.Task(service_id=db.id, slot=1))
    assert new.HasField("upgrade") and new.expected.has_deadline


# ------------------------------------------------------------------------------------------------------- applications


def snapshot_times(world: DataWorld, *keys: str) -> set[int]:
    tasks = (task for key in keys for task in world.snapshot.tasks.of_service(world.service(key).id))
    return {task.snapshot_at.seconds for task in tasks if task.HasField("snapshot_at")}


def test_the_applications_of_a_release_ask_for_one_snapshot_and_a_rollback_for_none() -> None:
    def site(image: str, version: str = "A") -> Stack:
        stack = only(service("shop", "a", image, volume="uploads"))
        stack.services.append(service("shop", "b", image, volume="uploads"))
        stack.services[1].depends_on.add(service="shop_a")
        for spec in stack.services:
            spec.labels[DATABASE_LABEL] = "false"
            spec.task.container.env.extend(("SHARED=1", f"SETTING={version}"))
        return stack

    world = DataWorld(1)
    for version in "AB":
        assert has_served(world.release_of(site("good", version)))
    assert not snapshot_times(world, "a", "b"), "a variable changes no format"
    assert has_served(world.release_of(site("other")))
    times = snapshot_times(world, "a")
    assert len(times) == 1 and times == snapshot_times(world, "b")
    world.roll_back_stack()
    world.finish()
    declining = site("other", "C")
    for spec in declining.services:
        spec.labels[SNAPSHOT_LABEL] = "false"
    assert has_served(world.release_of(declining))
    assert snapshot_times(world, "a", "b") <= times
    assert not any(task.HasField("upgrade") for task in world.snapshot.tasks)
