"""The manual's table for services with data, row by row. `DataWorld` fails at two writers, and at a version on newer files."""

import pytest
from swarm.basics.names import DATABASE_LABEL
from swarm.v1 import types_pb2 as types

from orchestrator.core.store import Update, copy_of
from orchestrator.features.findings.workloads.services import service_findings
from orchestrator.stacks.states import has_served
from tests.support.simulations.control_plane.databases import DataWorld, only, service

NFS = {"options": {"type": "nfs", "device": ":/export"}}


def store(role: str, image: str = "db:1", version: str = "", **update: object) -> types.ServiceSpec:
    spec = service("shop", "store", image, version, volume="data")
    spec.update.MergeFrom(types.UpdateConfig(**update))
    if role == "application":
        spec.routes.add(domain="shop.test", port=8086)
    if role == "labelled":
        spec.labels[DATABASE_LABEL] = "true"
    return spec


def running(role: str, *others: types.ServiceSpec, **update: object) -> DataWorld:
    world = DataWorld(1)
    if role != "database":
        world.port = 8086
    assert has_served(world.release_of(only(store(role, **update), *others)))
    return world


def newest(world: DataWorld) -> types.Task:
    return max(world.tasks(world.service("store").id), key=lambda task: task.meta.created_index)


@pytest.mark.parametrize("role", ["database", "labelled"])
@pytest.mark.parametrize("by_docker", [False, True])
def test_a_database_stops_first_despite_its_file_and_each_release_says_so(role: str, by_docker: bool) -> None:
    world = running(role, order=types.UPDATE_ORDER_START_FIRST)
    for version in "AB":
        spec = store(role, version=version, order=types.UPDATE_ORDER_START_FIRST)
        spec.docker_defaults = by_docker
        release = world.release_of(only(spec))
        assert has_served(release) and world.running("shop_store") == [("db:1", version)]
        assert "stops its old task first, despite start-first, because it is a database" in "".join(release.warnings)


@pytest.mark.parametrize("role", ["application", "undeclared", "recorded"])
def test_other_services_keep_their_written_order(role: str) -> None:
    world = running(role)
    if role == "recorded":
        recorded = copy_of(world.service("store"))
        recorded.earlier_role.role = types.DATA_ROLE_DATABASE
        world.commit("api", [Update(recorded)])
    with pytest.raises(AssertionError, match="shop_store starts beside"):
        world.release_of(only(store(role, version="A", order=types.UPDATE_ORDER_START_FIRST)))


@pytest.mark.parametrize("role", ["database", "application", "undeclared"])
def test_only_a_database_has_no_start_timeout_and_others_get_twice_the_last_start(role: str) -> None:
    world = running(role)
    old = newest(world)
    world.agents[old.node_id].tasks[old.id].start_seconds = 45
    world.report(world.agents[old.node_id], old.id, world.agents[old.node_id].tasks[old.id])
    world.release_of(only(store(role, version="A")))
    expected = newest(world).expected
    assert (expected.has_no_timeout, expected.least_timeout) == ((True, 0) if role == "database" else (False, 90))


def test_status_advises_a_database_that_never_opens_its_port(monkeypatch: pytest.MonkeyPatch) -> None:
    world = running("database")
    advance = world._advance
    monkeypatch.setattr(world, "_advance", lambda *each: each[2] == types.TASK_STATE_RUNNING or advance(*each))
    world.deploy(only(store("database", "db:2")))
    world.run(200)
    (found,) = service_findings(world.snapshot, world.now)
    assert "if it is not converting its data" in found.advice and "swarmctl service rollback" in found.advice


@pytest.mark.parametrize(
    ("role", "is_shared", "snapshot"),
    [
        ("database", False, "required"),
        ("database", True, "required"),
        ("application", False, "if cheap"),
        ("undeclared", False, "if there is room"),
        ("undeclared", True, "if there is room, one for the release"),
    ],
)
def test_the_snapshot_before_a_new_image(role: str, is_shared: bool, snapshot: str) -> None:
    others = [service("shop", "other", "good", volume="data")] * is_shared
    for each in others:
        each.task.container.env.append("SHARED=1")
    world = running(role)
    new = store(role, "db:2")
    new.task.container.env.append("SHARED=1")
    world.release_of(only(new, *others))
    task = newest(world)
    assert (task.upgrade.takes_snapshot, task.upgrade.is_undeclared, task.HasField("snapshot_at")) == {
        "required": (True, False, False),
        "if cheap": (False, False, True),
        "if there is room": (True, True, False),
        "if there is room, one for the release": (False, True, True),
    }[snapshot]


@pytest.mark.parametrize(
    ("role", "image", "is_written", "goes_back"),
    [
        ("database", "db:2-broken", False, True),
        ("database", "db:2-reached", True, False),
        ("database", "db:1-adding", False, False),
        ("application", "db:2-reached", False, True),
        ("undeclared", "db:2-broken", False, True),
        ("undeclared", "db:2-reached", False, False),
        ("undeclared", "db:2-reached", True, True),
        ("undeclared", "db:1-adding", False, True),
    ],
)
def test_whether_a_failed_version_is_rolled_back(role: str, image: str, is_written: bool, goes_back: bool) -> None:
    update = {"failure_action": types.FAILURE_ACTION_ROLLBACK} if is_written else {}
    world = running(role, **update)
    world.may_downgrade = goes_back and image == "db:2-reached"
    assert not has_served(world.release_of(only(store(role, image, **update))))
    world.run(60)
    assert world.service("store").spec.task.container.image == ("db:1" if goes_back else image)


@pytest.mark.parametrize(("image", "goes_back"), [("db:1", True), ("db:2", False)])
def test_a_failed_release_takes_an_undeclared_service_back_if_it_has_only_added_files(
    image: str, goes_back: bool
) -> None:
    rollback = {"failure_action": types.FAILURE_ACTION_ROLLBACK}
    world = running("undeclared", service("shop", "web", "good"), **rollback)
    new, web = store("undeclared", image, **rollback), service("shop", "web", "crashing")
    new.task.container.args.append("--new")
    web.depends_on.add(service=new.name)
    world.release_of(only(new, web))
    assert list(world.service("store").spec.task.container.args) == ([] if goes_back else ["--new"])
    assert list(world.releases[-1].kept) == ([] if goes_back else ["shop_store"])


def test_a_failed_release_leaves_an_untouched_service_that_has_only_added_files() -> None:
    world = running("undeclared", service("shop", "web", "good"))
    served = store("undeclared")
    served.task.container.args.append("--served")
    assert has_served(world.release_of(only(served, service("shop", "web", "good"))))
    before = world.task_ids("store")
    world.release_of(only(served, service("shop", "web", "crashing")))
    assert world.task_ids("store") == before and not world.releases[-1].kept


@pytest.mark.parametrize("first", ["db:1-adding", "db:1-brief"])
def test_a_failed_attempt_beside_the_old_task_costs_the_next_release_no_snapshot(first: str) -> None:
    def beside(image: str) -> types.ServiceSpec:
        spec = store("undeclared", image, order=types.UPDATE_ORDER_START_FIRST)
        spec.task.container.env.append("SHARED=1")
        return spec

    world = running("undeclared", order=types.UPDATE_ORDER_START_FIRST)
    assert not has_served(world.release_of(only(beside(first))))
    earlier = newest(world).upgrade.snapshot_at.seconds
    world.release_of(only(beside("db:0")))
    assert newest(world).upgrade.takes_snapshot and newest(world).upgrade.snapshot_at.seconds > earlier
    assert world.service("store").spec.task.container.image == "db:1"


def test_a_version_that_only_added_files_and_has_served_stays_the_way_back() -> None:
    world = running("undeclared")
    served = store("undeclared")
    served.task.container.args.append("--served")
    assert has_served(world.release_of(only(served)))
    world.release_of(only(store("undeclared", "db:0")))
    assert world.service("store").spec.task == served.task


@pytest.mark.parametrize(("label", "is_named"), [("", True), ("false", False), ("true", False)])
def test_an_undeclared_service_on_shared_storage_is_told_of_the_label(label: str, is_named: bool) -> None:
    world, spec = DataWorld(1), service("shop", "media", "good")
    spec.task.container.mounts.add(type=types.MOUNT_TYPE_VOLUME, source="films", target="/media", volume={"spec": NFS})
    spec.labels.update({DATABASE_LABEL: label} if label else {})
    assert (f"{DATABASE_LABEL}=true" in "".join(world.release_of(only(spec)).warnings)) == is_named
    spec.task.container.env.append("A=1")
    assert DATABASE_LABEL not in "".join(world.release_of(only(spec)).warnings)
